//! Limits how often waiters write, because each of their writes can make the holder's renewal conflict.

use std::time::Duration;

use hashbrown::{HashMap, HashSet};

use super::command::Command;
use super::engine::Context;
use super::expiry::Expiry;
use super::plan::is_in_queue;
use super::{Record, Store, StoredClaim};
use crate::claim::WAITING_TTL_MAX;
use crate::kit::backoff::Backoff;
use crate::kit::retry::jitter;
use crate::{ClaimId, Moment, Refresh, Standing};

/// How many conflicts are retried without a pause. An immediate retry is useful because the client has just received the
/// current record, and each conflict means that another client has made progress.
const IMMEDIATE_RETRIES: u32 = 8;
/// The upper bound of the random pause after each further conflict.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(4), Duration::from_millis(64));
/// The longest pause of a client that does not hold the lock, as a multiple of `write_spacing`.
const SPACINGS_MAX: u32 = 2;
/// The longest time for which a waiter postpones its write so that a holder can renew, as a multiple of `write_spacing`. It
/// is limited because the holder may be dead.
const YIELD_SPACINGS: u32 = 8;
/// Waiters' lifetimes are not extended in a queue of up to this many claims.
const SHORT_QUEUE: usize = 4;
/// The most by which a waiter's lifetime is extended.
const EXTENSION_MAX: Duration = Duration::from_secs(60);

/// Whether the queue is long enough for its writes to be paced.
pub(super) fn needs_pacing<S>(context: &Context<S>, record: &Record) -> bool {
    record.claims.len() > SHORT_QUEUE && !context.options.write_spacing.is_zero()
}

/// When to attempt a write.
pub(super) enum Turn {
    Now,
    After(Moment),
    TimedOut,
}

/// Schedules the attempts to write one change. Conditional writes have no priorities. On a slow store, an important write
/// such as the holder's renewal therefore succeeds only if all the other clients pause at the same time.
pub(super) struct Pacer<'a, S> {
    context: &'a Context<S>,
    deadline: Moment,
    conflicts: u32,
    /// The pause before the next attempt, which the last conflict has set.
    backoff: Option<Duration>,
    yield_until: Option<Moment>,
}

impl<'a, S: Store> Pacer<'a, S> {
    pub(super) fn new(context: &'a Context<S>, requested: Moment) -> Self {
        Self {
            context,
            deadline: requested + context.options.timeout,
            conflicts: 0,
            backoff: None,
            yield_until: None,
        }
    }

    /// Records that a write has conflicted, and chooses the pause before the next attempt. The attempt began at `started`,
    /// and would have produced `answers`.
    pub(super) fn note_conflict(&mut self, expiry: &Expiry, answers: &[Standing], started: Moment) {
        let Context { env, options, .. } = self.context;
        self.conflicts += 1;
        // A write that removes this client's claim gets the same short pauses as a holder's, because the claim would
        // otherwise block the queue until it expires.
        let withdraws = expiry.any_own() && !answers.iter().all(is_in_queue);
        let longest = if expiry.any_own_held() || withdraws || options.write_spacing.is_zero() {
            self.conflicts.checked_sub(IMMEDIATE_RETRIES + 1).map(|failures| BACKOFF.delay_after(failures))
        } else {
            Some(env.now().since(started).saturating_mul(1 << self.conflicts.min(16)).min(self.pause_max()))
        };
        self.backoff = longest.map(|longest| jitter(env, longest));
    }

    /// Decides when to attempt the write that changes `record` and produces `answers`.
    pub(super) fn turn(&mut self, record: &Record, expiry: &Expiry, answers: &[Standing]) -> Turn {
        let (env, now) = (&self.context.env, self.context.env.now());
        let limit = self.yield_limit(record, expiry, answers);
        self.yield_until = limit.map(|limit| self.yield_until.unwrap_or(self.deadline.min(now + limit)));
        let mut pause = self.backoff.take();
        if self.awaits_handoff(record, expiry, answers) {
            pause = Some(jitter(env, self.pause_max()));
        } else if let Some(end) = self.yield_until.filter(|&end| now < end) {
            pause = Some(jitter(env, self.pause_max()).min(end.since(now)));
        }
        if self.conflicts > 0 && now + pause.unwrap_or_default() >= self.deadline {
            return Turn::TimedOut;
        }
        pause.map_or(Turn::Now, |pause| Turn::After(now + pause))
    }

    fn pause_max(&self) -> Duration {
        self.context.options.write_spacing * SPACINGS_MAX
    }

    /// Whether this is a join that has conflicted while a new holder has not yet confirmed its grant by renewing. Such a
    /// join must pause. Otherwise callers with short timeouts could join faster than they can withdraw, and every grant
    /// would go to a caller that has already given up.
    fn awaits_handoff(&self, record: &Record, expiry: &Expiry, answers: &[Standing]) -> bool {
        self.conflicts > 0
            && needs_pacing(self.context, record)
            && !expiry.any_own()
            && answers.iter().all(|standing| matches!(standing, Standing::Queued { .. }))
            && expiry.any_unconfirmed_grant()
    }

    /// How long the write may be postponed to let a holder renew. `None` unless the lock is contended, a holder's renewal is
    /// due, and the write concerns only waiters.
    fn yield_limit(&self, record: &Record, expiry: &Expiry, answers: &[Standing]) -> Option<Duration> {
        let is_contended = self.conflicts > 0 || needs_pacing(self.context, record);
        if !is_contended || expiry.any_own_held() {
            return None;
        }
        let time = self.context.hint_millis(self.context.env.now());
        record.claims.iter().find(|claim| expiry.is_holder_due(claim, time))?;
        let (is_queued, longest) = (expiry.any_own(), self.context.options.write_spacing * YIELD_SPACINGS);
        answers.iter().try_fold(longest, |limit, standing| match standing {
            // A client that is in the queue already must still renew in time.
            Standing::Queued { ttl, .. } if is_queued => Some(limit.min(*ttl * 2 / 5)),
            Standing::Queued { .. } => Some(limit),
            // A try is answered without delay, unless it withdraws a claim that is already waiting.
            Standing::Refused(_) if !is_queued => None,
            Standing::Gone | Standing::Refused(_) => Some(limit.min(WAITING_TTL_MAX * 2 / 5)),
            _ => None,
        })
    }
}

/// Extends the lifetime of each waiter in `renewed` by `spacing` for each claim in the queue beyond `SHORT_QUEUE`.
pub(super) fn extend_waiters(claims: &mut [StoredClaim], renewed: &HashSet<ClaimId>, spacing: Duration) {
    let extension = (spacing * claims.len().saturating_sub(SHORT_QUEUE) as u32).min(EXTENSION_MAX);
    for claim in claims.iter_mut().filter(|claim| claim.token.is_none() && renewed.contains(&claim.id)) {
        claim.life = claim.life.max(claim.life.min(WAITING_TTL_MAX) + extension);
    }
}

/// The last write of each of this client's waiting claims.
#[derive(Debug, Default)]
pub(super) struct Renewals(HashMap<ClaimId, Renewal>);

#[derive(Debug)]
struct Renewal {
    /// The claim's beat and join time, which together identify the write.
    version: (u64, u64),
    /// No client can have seen that version before this time.
    sent: Moment,
}

impl Renewals {
    /// Records the waiters' writes, given the result of commands that began at `started`.
    pub(super) fn note(
        &mut self,
        record: &Record,
        commands: &[Command],
        answers: &[Standing],
        started: Moment,
    ) {
        let waiting = record.claims.iter().filter(|claim| claim.token.is_none());
        let waiting: HashMap<_, _> = waiting.map(|claim| (claim.id, (claim.beat, claim.since))).collect();
        self.0.retain(|id, renewal| waiting.get(id) == Some(&renewal.version));
        for (command, standing) in commands.iter().zip(answers) {
            if let (Standing::Queued { .. }, Some(&version)) = (standing, waiting.get(&command.id())) {
                self.0.entry(command.id()).or_insert(Renewal { version, sent: started });
            }
        }
    }

    /// Whether a waiter's refresh needs no write, because its stored claim will outlive the TTL that `standing` promises.
    pub(super) fn covers(
        &self,
        record: &Record,
        command: &Command,
        standing: &Standing,
        now: Moment,
    ) -> bool {
        let (Command::Refresh(Refresh { raise: None, .. }), Standing::Queued { ttl, .. }) =
            (command, standing)
        else {
            return false;
        };
        let stored = record.claims.iter().find(|claim| claim.id == command.id());
        stored.zip(self.0.get(&command.id())).is_some_and(|(claim, renewal)| {
            // Use only nine tenths of the extension, in case an observer's clock runs faster.
            let extension = claim.life.saturating_sub(*ttl) * 9 / 10;
            (claim.beat, claim.since) == renewal.version && now < renewal.sent + extension
        })
    }
}
