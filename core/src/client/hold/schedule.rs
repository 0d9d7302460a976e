//! When a claim is refreshed. A mistake here can lose a lock or add load, but cannot extend a deadline.

use std::time::Duration;

use crate::claim::ClaimId;
use crate::client::rules::Rules;
use crate::clock::{Moment, nanos};
use crate::util::backoff::Backoff;

/// A renewal is due after `ttl / RENEW_DIVISOR`, with a jitter of 10 %.
const RENEW_DIVISOR: u64 = 3;
/// A holder repeats an unanswered refresh after `ttl / REPEAT_DIVISOR`. A waiter keeps its usual interval instead, so that a
/// slow engine gets no more requests from waiters than a fast one.
const REPEAT_DIVISOR: u64 = 6;
/// A renewal may be sent up to `ttl / SLACK_DIVISOR` early, to share a batch with others. The same span is the longest backoff
/// after a failed refresh. It is also the longest time between two attempts to renew a hold that is *at risk*, which means that
/// half of its lease has passed without a renewal.
const SLACK_DIVISOR: u64 = 12;
/// When a waiter learns from the engine's notification (a *hint*) that it has been granted the lock, it starts its hold with
/// the rest of its short waiter's lease. The client renews that lease to the full TTL after this delay. The delay saves the
/// renewal if the lock is released sooner.
const AFTER_HINT: Duration = Duration::from_millis(10);
/// The first pause after a failed request.
const BACKOFF_MIN: Duration = Duration::from_millis(10);

/// The next refresh of a claim, and what is known of the earlier ones. Several refreshes can be in flight, and be answered in
/// any order.
#[derive(Debug)]
pub(super) struct Schedule {
    /// When the next refresh is due.
    pub(super) refresh_at: Moment,
    /// How many nanoseconds before `refresh_at` the refresh may be sent.
    slack: u64,
    /// How many refreshes in a row have failed.
    failures: u32,
    /// When the latest refresh became due.
    last_due: Moment,
    /// When the latest refresh that has been answered was sent.
    last_answered: Moment,
    /// Whether no answer at all has arrived since `last_due`. This cannot be derived from `last_due` and `last_answered`,
    /// because a slow engine may still be answering earlier refreshes.
    unanswered: bool,
}

impl Schedule {
    /// A schedule with no refresh planned.
    pub(super) const fn new() -> Self {
        Self {
            refresh_at: Moment::NEVER,
            slack: 0,
            failures: 0,
            last_due: Moment::BOOT,
            last_answered: Moment::BOOT,
            unanswered: false,
        }
    }

    pub(super) fn is_due(&self, now: Moment) -> bool {
        self.refresh_at <= now.plus(self.slack)
    }

    /// Whether the engine has sent no answer since the latest refresh became due.
    pub(super) fn is_silent(&self) -> bool {
        self.unanswered
    }

    /// Whether a request that was sent after `due` has been answered.
    pub(super) fn is_superseded(&self, due: Moment) -> bool {
        self.last_answered > due
    }

    /// Records that a refresh has become due, and plans its repetition in case it is not answered.
    pub(super) fn record_due(&mut self, now: Moment, ttl: Duration, held: bool) {
        self.refresh_at = now.plus(nanos(ttl) / if held { REPEAT_DIVISOR } else { RENEW_DIVISOR });
        (self.last_due, self.unanswered) = (now, true);
    }

    /// Plans the next refresh no later than `ttl / SLACK_DIVISOR` after the latest one, for a hold whose lease is running out
    /// without a renewal.
    pub(super) fn hurry(&mut self, ttl: Duration) {
        self.refresh_at = self.refresh_at.min(self.last_due.plus(nanos(ttl) / SLACK_DIVISOR));
        self.slack = 0;
    }

    /// Records an answer or an error for the refresh that was sent at `sent`.
    pub(super) fn record_answer(&mut self, sent: Moment) {
        (self.last_answered, self.unanswered) = (self.last_answered.max(sent), false);
    }

    /// Plans a holder's next renewal.
    pub(super) fn after_held(&mut self, sent: Moment, ttl: Duration, id: ClaimId) {
        self.failures = 0;
        self.refresh_at = sent.plus(jitter(nanos(ttl) / RENEW_DIVISOR, id, sent));
        self.slack = nanos(ttl) / SLACK_DIVISOR;
    }

    /// Plans the renewal of a lease that a maximum hold had shortened, as if the lease had been granted for `ttl`. The
    /// resulting time may already have passed.
    pub(super) fn after_extension(&mut self, deadline: Moment, ttl: Duration) {
        self.refresh_at = self.refresh_at.min((deadline - ttl).plus(nanos(ttl) / RENEW_DIVISOR));
    }

    /// Plans a renewal that leaves time for retries before `end`, for a hold that began at `started`.
    pub(super) fn renew_before(&mut self, end: Moment, started: Moment) {
        let last = self.last_due.max(started);
        self.refresh_at = self.refresh_at.min(last.plus(end.nanos_since(last) / RENEW_DIVISOR));
        self.slack = self.slack.min(end.nanos_since(last) / SLACK_DIVISOR);
    }

    /// Plans a waiter's next refresh: after its usual interval, or after `look_again` if that is sooner, because a claim
    /// ahead of it can expire then.
    pub(super) fn after_queued(
        &mut self,
        sent: Moment,
        ttl: Duration,
        look_again: Duration,
        id: ClaimId,
        rules: &Rules,
    ) {
        self.failures = 0;
        if sent < self.last_due {
            // A later refresh is in flight. Planning the next one from both answers would double their rate.
            return;
        }
        let pace = jitter(nanos(ttl) / RENEW_DIVISOR, id, sent);
        self.refresh_at = sent + (rules.look)(look_again, Duration::from_nanos(pace));
        // A refresh that checks for an expiry gets no slack, because it would find nothing if it were sent early.
        self.slack = if nanos(look_again) < pace { 0 } else { nanos(ttl) / SLACK_DIVISOR };
    }

    /// Plans the refresh after a hint, which is the engine's notification that the claim has been granted. `deadline` is `None`
    /// if too little of the lease was left to start the hold. The refresh is then due at once.
    pub(super) fn after_hint(&mut self, now: Moment, deadline: Option<Moment>) {
        let delay = deadline.map_or(0, |deadline| nanos(AFTER_HINT).min(deadline.nanos_since(now) / 4));
        self.refresh_at = now.plus(delay);
        self.slack = 0;
    }

    /// Plans a retry with exponential backoff.
    pub(super) fn after_failure(&mut self, now: Moment, ttl: Duration, id: ClaimId) {
        let longest = Duration::from_nanos(nanos(ttl) / SLACK_DIVISOR);
        let pause = Backoff::new(BACKOFF_MIN, longest).delay_after(self.failures.min(16));
        self.failures += 1;
        self.refresh_at = now.plus(jitter(nanos(pause), id, now));
        self.slack = 0;
    }
}

/// Varies a span in nanoseconds by up to 10 %, so that claims that began together do not stay in step. The variation is a hash
/// of `id`, which is random, and `at`, which changes, so no other source of randomness is needed.
fn jitter(span: u64, id: ClaimId, at: Moment) -> u64 {
    let bits = (id.0 as u64).wrapping_add(at.as_nanos()).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 56;
    span - span / 10 + span / 1280 * bits
}
