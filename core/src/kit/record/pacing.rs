//! Limits how often waiters write, because each of their writes can make the holder's renewal conflict.

use std::time::Duration;

use hashbrown::{HashMap, HashSet};

use super::command::Command;
use super::engine::Context;
use super::expiry::Expiry;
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

/// The pause after this many conflicts, if there is one. `attempt` is how long the last attempt took.
pub(super) fn pause_after<S>(
    context: &Context<S>,
    conflicts: u32,
    is_holder: bool,
    attempt: Duration,
) -> Option<Duration> {
    let spacing = context.options.write_spacing;
    let longest = if is_holder || conflicts == 0 || spacing.is_zero() {
        BACKOFF.delay_after(conflicts.checked_sub(IMMEDIATE_RETRIES + 1)?)
    } else {
        attempt.saturating_mul(1 << conflicts.min(16)).min(spacing * SPACINGS_MAX)
    };
    Some(jitter(&context.env, longest))
}

/// For how long a write with these answers may be postponed, if it only serves waiters of a contended lock and a holder's renewal is due.
/// Conditional writes have no priority, so on a slow store the holder succeeds only if the waiters pause together.
pub(super) fn yield_limit<S: Store>(
    context: &Context<S>,
    record: &Record,
    expiry: &Expiry,
    answers: &[Standing],
    conflicts: u32,
) -> Option<Duration> {
    let is_contended = conflicts > 0 || record.claims.len() > SHORT_QUEUE;
    if !is_contended || expiry.any_own_held() {
        return None;
    }
    let time = context.hint_millis(context.env.now());
    record.claims.iter().find(|claim| expiry.is_holder_due(claim, time))?;
    answers.iter().try_fold(
        context.options.write_spacing * YIELD_SPACINGS,
        |limit, standing| match standing {
            // A client that is in the queue already must still renew in time.
            Standing::Queued { ttl, .. } if expiry.any_own() => Some(limit.min(*ttl * 2 / 5)),
            Standing::Queued { .. } => Some(limit),
            _ => None,
        },
    )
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
