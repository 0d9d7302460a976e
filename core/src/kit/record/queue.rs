//! One lock: its cached record, and the conditional writes that change it.

use std::sync::{Mutex, MutexGuard};

use hashbrown::HashMap;
use tokio::sync::oneshot;

use super::command::Command;
use super::engine::Context;
use super::expiry::Expiry;
use super::pacing::{Pacer, Renewals, Turn, needs_pacing};
use super::plan::{self, Plan};
use super::waiters::Waiters;
use super::watch::Watch;
use super::{Read, Record, Store, StoredClaim, Versioned, Write, Written};
use crate::claim::WAITING_TTL_MAX;
use crate::engine::{Left, QueueView};
use crate::kit::retry::{Attempts, jitter};
use crate::sync::Unpoisoned;
use crate::{Claim, Error, ErrorKind, Hint, Moment, Name, Outcome, Result, Standing, Token};

/// After this many transient errors from the server, a join or a renewal fails. The client retries these itself, and needs
/// the server's reason before its own deadline.
const REFUSALS_MAX: u32 = 6;

/// One answer for each command, or one error for all of them.
/// The flag tells whether a copy of the write may still arrive.
pub(super) type Answers = (Result<Vec<(Standing, Left)>>, bool);

#[derive(Debug)]
pub(super) struct LockQueue<S: Store> {
    pub(super) name: Name,
    pub(super) watch: Watch,
    /// The record as last seen, kept while this client has a claim in it. Without such a claim, the queue is likely to be
    /// empty by now, so the fast path is a better guess than an old record. A writing task holds this mutex, so only one
    /// write is in flight at a time.
    cache: tokio::sync::Mutex<Option<Versioned<S::Version>>>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    expiry: Expiry,
    /// The first claim that looked dead when the record was last observed.
    first_dead: Option<StoredClaim>,
    /// The commands for the next write, grouped by caller.
    pending: Vec<(Vec<Command>, oneshot::Sender<Answers>)>,
    renewals: Renewals,
    waiters: Waiters,
    /// The latest record from the watch, if it arrived while a write was in flight.
    pushed: Option<Record>,
    /// When the record was last polled.
    polled: Option<Moment>,
}

impl State {
    fn observe<S: Store>(&mut self, context: &Context<S>, record: &Record, now: Moment) {
        self.expiry.observe(record, now);
        let dead = self.dead(context, record, now).next();
        self.first_dead = dead.cloned();
    }

    /// The claims of an observed record that look dead.
    fn dead<'a, S: Store>(
        &self,
        context: &Context<S>,
        record: &'a Record,
        now: Moment,
    ) -> impl Iterator<Item = &'a StoredClaim> {
        let time = context.hint_millis(now);
        record.claims.iter().filter(move |claim| self.expiry.looks_dead(claim, time, now))
    }
}

/// The record after a conditional write.
enum Current<V> {
    /// The write was applied.
    Ours(Versioned<V>),
    /// The write conflicted with another client's write.
    Theirs(Versioned<V>),
}

impl<S: Store> LockQueue<S> {
    pub(super) fn new(name: Name) -> Self {
        Self { name, watch: Watch::default(), cache: tokio::sync::Mutex::default(), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    /// Whether this client is timing the expiry of any claim. If this queue were dropped, that timing would have to start
    /// again.
    pub(super) fn is_observing(&self, now: Moment) -> bool {
        self.state().expiry.any_alive(now)
    }

    /// Adds commands to the next write. They are answered by the time that a later [`flush`](Self::flush) returns.
    pub(super) fn submit(&self, commands: Vec<Command>) -> oneshot::Receiver<Answers> {
        let (sender, receiver) = oneshot::channel();
        self.state().pending.push((commands, sender));
        receiver
    }

    /// Waits for the write in flight, and then applies all pending commands with one write.
    pub(super) async fn flush(&self, context: &Context<S>) {
        let mut cache = self.cache.lock().await;
        let pending = std::mem::take(&mut self.state().pending);
        let commands: Vec<Command> = pending.iter().flat_map(|(commands, _)| commands).cloned().collect();
        // An earlier flush may already have taken all pending commands.
        let Some(first) = commands.first() else { return };
        let attempts = match commands.iter().any(|command| matches!(command, Command::Leave(_))) {
            true => Attempts::default(),
            false => Attempts::refused_at_most(REFUSALS_MAX),
        };
        let (started, operation) = (context.env.now(), first.operation());
        self.state().pushed = None;
        let write = Write { name: &self.name, operation, attempts: &attempts, is_for_holder: false };
        let mut answers = match self.change(context, write, &mut cache, &commands).await {
            Ok((answers, left, current)) => {
                self.state().renewals.note(&current.record, &commands, &answers, started);
                self.note_answers(context, &commands, &answers);
                *cache = self.cacheable(current);
                Ok(answers.into_iter().zip(left))
            }
            Err(error) => Err(attempts.with_outcome(error)),
        };

        for (commands, sender) in pending {
            let part = answers.as_mut().map(|answers| answers.take(commands.len()).collect());
            // The caller may have dropped its future.
            let _ = sender.send((part.map_err(|error| error.clone()), !attempts.are_settled()));
        }
    }

    /// Applies the commands to the record, and retries until a write succeeds or none is needed. Returns the answers and the
    /// resulting record. `known` is the record to start from. After an error, it holds the last record that was seen.
    async fn change(
        &self,
        context: &Context<S>,
        mut write: Write<'_>,
        known: &mut Option<Versioned<S::Version>>,
        commands: &[Command],
    ) -> Result<(Vec<Standing>, Vec<Left>, Versioned<S::Version>)> {
        let requested = context.env.now();
        let mut pacer = Pacer::new(context, requested);
        let mut is_cached = known.is_some();
        if known.is_none()
            && let Some(claim) = self.fast_path_claim(commands, context.env.now())
        {
            match self.enter(context, write, claim, commands).await? {
                Some(Current::Ours(current)) => {
                    let token = entered_token(&current.record)?;
                    return Ok((vec![Standing::Held { token, ttl: claim.ttl }], vec![Left::Done], current));
                }
                Some(Current::Theirs(current)) => *known = Some(current),
                None => {}
            }
        }
        loop {
            let started = context.env.now();
            // A waiter of this client may have been granted the lock since the last attempt.
            write.is_for_holder = self.state().expiry.any_own_held();
            let current = match known.take() {
                Some(current) => current,
                None => self.read(context, write.read(), commands).await?,
            };
            let was_cached = std::mem::take(&mut is_cached);
            let Plan { answers, mut left, next } = self.plan(context, &current.record, commands, requested);
            if !write.attempts.are_settled() {
                // An earlier attempt with an unknown outcome may have removed the claims, so a missing claim is not reported
                // as lost.
                left.fill(Left::Done);
            }
            let next = match next {
                Some(next) => next,
                // Read the record and plan again, because without a write nothing would reveal that the cached record is out
                // of date.
                None if was_cached => continue,
                None => return Ok((answers, left, current)),
            };
            // Pace only after planning, because a try whose write has conflicted usually needs no further write.
            let turn = pacer.turn(&current.record, &self.state().expiry, &answers);
            match turn {
                Turn::Now => {}
                Turn::After(time) => {
                    // The record will probably change during the pause, so it is read again.
                    context.env.clock.sleep_until(time).await;
                    continue;
                }
                Turn::TimedOut => {
                    *known = Some(current);
                    return Err(too_contended(write.operation));
                }
            }
            let revision = next.revision.clone();
            let written = context.store.swap(write, &current, next).await?;
            match self.resolve(context, write, written, &revision, commands).await? {
                Current::Ours(current) => return Ok((answers, left, current)),
                Current::Theirs(current) => *known = Some(current),
            }
            // A conflict that an outdated cache has caused does not indicate contention.
            if !was_cached {
                pacer.note_conflict(&self.state().expiry, &answers, started);
            }
        }
    }

    /// The claim to [`enter`](Self::enter) with, if the commands allow the fast path.
    fn fast_path_claim<'a>(&self, commands: &'a [Command], now: Moment) -> Option<&'a Claim> {
        let claim = match commands {
            [Command::Join(claim)] => claim,
            // If the lock was in use when last seen, a try reads first, because a write costs more than a read even if its
            // condition fails.
            [Command::Try(claim)] if !self.is_observing(now) => claim,
            _ => return None,
        };
        claim.raise.is_none().then_some(claim)
    }

    /// Takes the lock without reading it, if its queue is empty. Returns `None` if the store has no fast path.
    async fn enter(
        &self,
        context: &Context<S>,
        write: Write<'_>,
        claim: &Claim,
        commands: &[Command],
    ) -> Result<Option<Current<S::Version>>> {
        let revision = context.new_revision();
        let first = StoredClaim::first(claim, context.hint_millis(context.env.now()), context.wall_millis());
        let claims = vec![StoredClaim { margin: context.options.takeover_margin.mark(), ..first }];
        let record = Record { revision: revision.clone(), token: 0, capacity: claim.capacity, claims };
        let Some(written) = context.store.enter(write, record).await? else { return Ok(None) };
        self.resolve(context, write, written, &revision, commands).await.map(Some)
    }

    /// Finds out whether the write of `revision` was applied, and observes the resulting record.
    async fn resolve(
        &self,
        context: &Context<S>,
        write: Write<'_>,
        written: Written<S::Version>,
        revision: &str,
        commands: &[Command],
    ) -> Result<Current<S::Version>> {
        let current = match written {
            Written::Done(current) | Written::Conflict(Some(current)) => current,
            Written::Conflict(None) => {
                let current = context.store.read(write.read()).await;
                current.map_err(|error| error.with_outcome(Outcome::Unknown))?
            }
        };
        self.observe(context, &current.record, commands);
        // A conflict with our own revision means that an earlier attempt had succeeded, and its reply was lost.
        let is_ours = current.record.revision == revision;
        Ok(if is_ours { Current::Ours(current) } else { Current::Theirs(current) })
    }

    async fn read(
        &self,
        context: &Context<S>,
        read: Read<'_>,
        commands: &[Command],
    ) -> Result<Versioned<S::Version>> {
        let current = context.store.read(read).await?;
        self.observe(context, &current.record, commands);
        Ok(current)
    }

    fn plan(&self, context: &Context<S>, record: &Record, commands: &[Command], requested: Moment) -> Plan {
        let now = context.env.now();
        // Plan on a copy of the expiry times, because a cached record may be older than one that `inspect` has seen, and
        // must not restart the timers from that observation.
        let state = self.state();
        plan::plan(
            context,
            record,
            commands,
            (&state.expiry.with(record, now), &state.renewals),
            requested,
            now,
        )
    }

    /// Observes a record that has just arrived, and notifies the waiters. The claims in `commands` are not notified, because
    /// they get answers instead.
    fn observe(&self, context: &Context<S>, record: &Record, commands: &[Command]) {
        let mut state = self.state();
        state.observe(context, record, context.env.now());
        for command in commands {
            state.waiters.set(command.id(), false);
        }
        let hints = state.waiters.hints(record);
        drop(state);
        // In a long queue, a new holder's first renewal may take longer than the short lease that it had as a waiter. So
        // make the waiter refresh, and let its hold start only after that renewal.
        let must_renew = needs_pacing(context, record);
        for (id, hint) in hints {
            context.inbox.deliver(id, if must_renew { Hint::Look } else { hint });
        }
    }

    /// Notes which claims are this client's, and which of them wait.
    fn note_answers(&self, context: &Context<S>, commands: &[Command], answers: &[Standing]) {
        let mut state = self.state();
        for (command, standing) in commands.iter().zip(answers) {
            state.waiters.set(command.id(), matches!(standing, Standing::Queued { .. }));
            if plan::is_in_queue(standing) {
                state.expiry.mark_own(command.id());
            }
        }
        // The watch may have delivered a newer record before the reply arrived.
        if let Some(record) = state.pushed.take() {
            Self::wake(context, state, &record);
        }
    }

    /// Observes a record from the store's watch.
    pub(super) fn accept(&self, context: &Context<S>, current: Versioned<S::Version>) {
        let mut state = self.state();
        state.observe(context, &current.record, context.env.now());
        let record = current.record.clone();
        match self.cache.try_lock() {
            Ok(mut cache) => *cache = state.expiry.any_own().then_some(current),
            Err(_) => state.pushed = Some(record.clone()),
        }
        Self::wake(context, state, &record);
    }

    /// Tells each waiter whose state differs in `record` to refresh. A record from the watch may be of any age, so it never
    /// grants the lock directly.
    fn wake(context: &Context<S>, mut state: MutexGuard<'_, State>, record: &Record) {
        let hints = state.waiters.hints(record);
        drop(state);
        for (id, _) in hints {
            context.inbox.deliver(id, Hint::Look);
        }
    }

    /// Returns the record that was just observed if it should be cached, which is when this client has a claim in it.
    fn cacheable(&self, current: Versioned<S::Version>) -> Option<Versioned<S::Version>> {
        self.state().expiry.any_own().then_some(current)
    }

    /// Reads the record for the waiters, unless another waiter has just done so or the watch is open. Returns when to poll next.
    pub(super) async fn poll(&self, context: &Context<S>) -> Moment {
        let (now, interval) = (context.env.now(), context.options.poll);
        if self.watch.is_open() {
            return now + interval;
        }
        {
            let mut state = self.state();
            if let Some(due) = state.polled.map(|polled| polled + interval).filter(|due| now < *due) {
                return due;
            }
            state.polled = Some(now);
        }
        // A failed read is ignored, because the next poll or the waiter's own refresh reads again.
        if let Ok(current) = self.read(context, Read::look(&self.name), &[]).await
            && let Ok(mut cache) = self.cache.try_lock()
        {
            // Cache the record, because a waiter that has just been granted the lock renews at once, and can then skip the
            // read.
            *cache = self.cacheable(current);
        }
        context.env.now() + interval.mul_f64(0.9) + jitter(&context.env, interval.mul_f64(0.2))
    }

    /// Observes a record, and returns its claims that have not expired.
    pub(super) fn view(&self, context: &Context<S>, record: &Record) -> Option<QueueView> {
        let (now, mut state) = (context.env.now(), self.state());
        state.observe(context, record, now);
        let mut view = plan::queue_of(context, record, 1, &state.expiry, now).view(now, &self.name)?;
        let dead: HashMap<_, _> =
            state.dead(context, record, now).map(|claim| (claim.id, claim.life)).collect();
        let released: Vec<_> =
            record.claims.iter().filter(|claim| claim.released).map(|claim| claim.id).collect();
        for claim in &mut view.claims {
            // The observed end of a minimum hold is only an upper bound, so it cannot be compared with the deadline.
            claim.minimum_hold = claim.revoked && released.contains(&claim.id);
            if let Some(&life) = dead.get(&claim.id) {
                // A foreign holder's age is unknown, except that it exceeds its lifetime.
                if claim.age.is_zero() {
                    claim.age = life;
                }
                claim.is_overdue = true;
            }
        }
        Some(view)
    }

    /// A claim that looks dead. This reads the record only if no recent request has seen it.
    pub(super) async fn first_dead(&self, context: &Context<S>) -> Option<StoredClaim> {
        let observed = self.state().expiry.observed;
        if observed.is_none_or(|observed| observed + WAITING_TTL_MAX < context.env.now()) {
            self.read(context, Read::look(&self.name), &[]).await.ok()?;
        }
        self.state().first_dead.clone()
    }
}

fn entered_token(record: &Record) -> Result<Token> {
    Token::new(record.token).ok_or_else(|| {
        let message = format!("the lock's record has the invalid token {}; delete the record", record.token);
        Error::new(ErrorKind::Corrupt, "lock", message).with_outcome(Outcome::Unknown)
    })
}

fn too_contended(operation: &'static str) -> Error {
    let message = "other clients changed the lock's queue during every retry; reduce the contention, or use another engine";
    Error::new(ErrorKind::Unavailable, operation, message)
}
