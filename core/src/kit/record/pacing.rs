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

/// How many conflicts are retried without a pause. The record has just been returned then, and each conflict means that another
/// client has made progress.
const IMMEDIATE_RETRIES: u32 = 8;
/// The longest pause after each further conflict.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(4), Duration::from_millis(64));
/// The longest pause of a client that does not hold, in write spacings.
const SPACINGS_MAX: u32 = 2;
/// The longest time for which a waiter yields to a holder, in write spacings. It is limited because the holder may be dead.
const YIELD_SPACINGS: u32 = 8;
/// A queue of up to this many claims needs no longer lifetimes.
const SHORT_QUEUE: usize = 4;
/// The most by which a waiter's lifetime is extended.
const EXTENSION_MAX: Duration = Duration::from_secs(60);

/// Whether the queue is long enough for its writes to be paced.
pub(super) fn is_crowded<S>(context: &Context<S>, record: &Record) -> bool {
    record.claims.len() > SHORT_QUEUE && !context.options.write_spacing.is_zero()
}

/// When to attempt a write.
pub(super) enum Turn {
    Now,
    After(Moment),
    TimedOut,
}

/// Times the attempts of one change. Conditional writes have no priority, so a write that matters more, such as the holder's,
/// succeeds on a slow store only if the other clients pause together.
pub(super) struct Pacer<'a, S> {
    context: &'a Context<S>,
    deadline: Moment,
    conflicts: u32,
    /// The pause that the last conflict calls for.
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

    /// Notes that the attempt which `started` then, and would have given these answers, has lost a race.
    pub(super) fn note_conflict(&mut self, expiry: &Expiry, answers: &[Standing], started: Moment) {
        let Context { env, options, .. } = self.context;
        self.conflicts += 1;
        // A claim that is not withdrawn blocks the queue until it expires.
        let withdraws = expiry.any_own() && !answers.iter().all(is_in_queue);
        let longest = if expiry.any_own_held() || withdraws || options.write_spacing.is_zero() {
            self.conflicts.checked_sub(IMMEDIATE_RETRIES + 1).map(|failures| BACKOFF.delay_after(failures))
        } else {
            Some(env.now().since(started).saturating_mul(1 << self.conflicts.min(16)).min(self.pause_max()))
        };
        self.backoff = longest.map(|longest| jitter(env, longest));
    }

    /// When to write a change of `record` that gives these answers.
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

    /// Whether this is a join that has lost a race while a handoff is incomplete. If callers that time out joined faster than
    /// they can withdraw, every grant would go to one that has left.
    fn awaits_handoff(&self, record: &Record, expiry: &Expiry, answers: &[Standing]) -> bool {
        self.conflicts > 0
            && is_crowded(self.context, record)
            && !expiry.any_own()
            && answers.iter().all(|standing| matches!(standing, Standing::Queued { .. }))
            && expiry.any_unconfirmed_grant()
    }

    /// For how long the write may be postponed, if it only serves waiters of a contended lock and a holder's renewal is due.
    fn yield_limit(&self, record: &Record, expiry: &Expiry, answers: &[Standing]) -> Option<Duration> {
        let is_contended = self.conflicts > 0 || is_crowded(self.context, record);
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
            // A try answers at once, unless it ends a wait.
            Standing::Refused(_) if !is_queued => None,
            Standing::Gone | Standing::Refused(_) => Some(limit.min(WAITING_TTL_MAX * 2 / 5)),
            _ => None,
        })
    }
}

/// Extends the lifetimes of the waiters that are `renewed` by `spacing` for each claim of a long queue.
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
    /// The claim's beat and time of joining, which together identify the write.
    version: (u64, u64),
    /// No client has seen that version before this time.
    sent: Moment,
}

impl Renewals {
    /// Notes the result of commands that were `started` then.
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

    /// Whether the command refreshes a waiter whose stored claim outlives the TTL of this answer, so that it needs no write.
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
            // The last tenth allows for an observer whose clock runs faster.
            let extension = claim.life.saturating_sub(*ttl) * 9 / 10;
            (claim.beat, claim.since) == renewal.version && now < renewal.sent + extension
        })
    }
}
