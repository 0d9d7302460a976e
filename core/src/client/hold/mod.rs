//! One claim as the client knows it, shared by its caller and the driver.
//!
//! [`Hold`] locks the claim's state and notifies the tasks that wait for a change. [`state`] decides the claim's phase and deadline,
//! and [`schedule`] when it is refreshed. None of them does I/O or reads a clock: the time is always an argument.

mod schedule;
mod state;
#[cfg(test)]
mod tests;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use tokio::sync::Notify;

use crate::claim::{Claim, ClaimId, ClaimRef, Leave, Refresh};
use crate::client::leave::Leaving;
use crate::client::registry::Position;
use crate::client::removals::Orphan;
use crate::client::rules::{Rules, drift};
use crate::clock::Moment;
use crate::engine::Standing;
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::sync::Unpoisoned;
use crate::token::Token;
pub(crate) use state::{End, Phase, RefreshResult, Reported, State};

/// The parts of a claim's request that determine its deadlines and its schedule.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    /// The source of the schedule's jitter.
    id: ClaimId,
    ttl: Duration,
    at_most: Option<Duration>,
    at_least: Duration,
    /// How much longer than the lease each renewal asks the engine to keep the claim.
    pub(super) margin: Duration,
}

impl Timing {
    pub(super) fn of(claim: &Claim, at_most: Option<Duration>) -> Self {
        Self { id: claim.id, ttl: claim.ttl, at_most, at_least: claim.at_least, margin: Duration::ZERO }
    }

    /// The engine's answer, with only the time on which the lease may rely.
    pub(super) fn without_margin(&self, mut answer: Standing) -> Standing {
        if let Standing::Held { ttl, .. } = &mut answer {
            *ttl = ttl.saturating_sub(self.margin);
        }
        answer
    }
}

/// A claim that the engine has answered for, whether it is waiting, held or has ended.
#[derive(Debug)]
pub(crate) struct Hold {
    /// The request that releases the claim.
    pub(crate) leave: Leave,
    timing: Timing,
    state: Mutex<State>,
    /// Notified at every change of phase or deadline, once [`State::watched`] is set.
    pub(crate) changed: Notify,
    pub(super) position: Position,
    /// Set while the caller has declared that it uses fencing but has not read the token.
    pub(crate) token_unread: AtomicBool,
    releaser: OnceLock<Releaser>,
}

/// What releases a hold if its client shuts down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Releaser {
    /// The end of the closure that runs under the hold.
    Work,
    Shutdown,
}

/// What the driver must do for a claim.
#[derive(Debug, Default)]
pub(crate) struct Due {
    /// The request to send.
    pub(crate) refresh: Option<Refresh>,
    /// Whether that request renews a holder, and not a waiter.
    pub(crate) held: bool,
    /// The remaining time of the hold, if it has just become at risk, which means that half of its lease has passed without a
    /// renewal.
    pub(crate) at_risk: Option<Duration>,
    /// `Some` if the claim has just expired. The value says whether its caller had received the lock.
    pub(crate) expired: Option<bool>,
    /// Whether the claim has ended and must be removed from the registry.
    pub(crate) ended: bool,
}

impl Hold {
    /// Creates the `Hold` of a claim. The caller must still add it to the client's registry.
    pub(super) fn new(claim: Claim, timing: Timing, state: State) -> Arc<Self> {
        Arc::new(Self {
            leave: claim.into_leave(),
            timing,
            state: Mutex::new(state),
            changed: Notify::new(),
            token_unread: AtomicBool::new(false),
            releaser: OnceLock::new(),
            position: Position::default(),
        })
    }

    pub(crate) fn key(&self) -> &ClaimRef {
        &self.leave.claim
    }

    /// Makes `releaser` responsible for the release. Returns false if the other one came first.
    pub(crate) fn assign(&self, releaser: Releaser) -> bool {
        *self.releaser.get_or_init(|| releaser) == releaser
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    /// When the driver must next call [`due`](Self::due).
    pub(crate) fn next_due(&self) -> Moment {
        self.state().next_due()
    }

    /// The time by which the claim will have expired at the engine, if it is not refreshed after `now`.
    pub(crate) fn expired_by(&self, now: Moment) -> Moment {
        now + self.timing.ttl
    }

    /// The request that ends the claim: a release if the lock was `delivered` to its caller, and otherwise a withdrawal.
    pub(super) fn leaving(&self, delivered: bool, now: Moment) -> Leaving {
        if delivered {
            Leaving::new(self.leave.clone(), self.expired_by(now))
        } else {
            Leaving::withdrawal(self.key().clone(), (self.timing.ttl, self.timing.at_least), now)
        }
    }

    /// For a claim that has ended and whose `join` may still arrive, returns the claim once, with the time from which no caller
    /// relies on the claim. A reservation is excluded, unless its caller has not received it.
    pub(super) fn take_late_join(&self) -> Option<(Orphan, Moment)> {
        let (mut state, Timing { ttl, at_least, .. }) = (self.state(), self.timing);
        let is_excluded = state.delivered && state.keeps_claim;
        let since = state.late_join.take_if(|_| !is_excluded)?;
        let kept_until = state.started + at_least + drift(at_least);
        let ended = match state.phase {
            _ if !state.delivered => Moment::BOOT,
            Phase::Ended(End::Released) => kept_until,
            // A holder whose claim was revoked may be working until its deadline.
            _ => kept_until.max(state.deadline),
        };
        Some((Orphan { claim: self.key().clone(), ttl, at_least, since }, ended))
    }

    /// Unlocks the state, and wakes the tasks that wait for a change.
    fn notify(&self, mut state: MutexGuard<'_, State>) {
        let (waiter, watched) = (state.waiter.take(), state.watched);
        drop(state);
        if let Some(waiter) = waiter {
            waiter.wake();
        }
        if watched {
            self.changed.notify_waiters();
        }
    }

    /// Whether the claim is held and `now` is before its deadline.
    pub(crate) fn is_valid(&self, now: Moment) -> bool {
        self.state().is_valid(now)
    }

    /// The error for a hold that ended before its release, with the reason as far as it is known. Its outcome is that of the work
    /// under the lock, which is not known here.
    pub(crate) fn lost(&self) -> Error {
        let state = self.state();
        let message = format!("the lock was lost before it was released: {}", state.loss_reason());
        let lost = Error::new(ErrorKind::Lost, "release", message)
            .with_outcome(Outcome::Unknown)
            .with("lock", &self.key().name);
        match state.renewal_error.clone() {
            Some(cause) => lost.with_source(cause),
            None => lost,
        }
    }

    /// Applies the answer to a refresh that was sent at `sent`. Returns the answer's effect, and when the driver must next act
    /// on the claim.
    pub(crate) fn apply_answer(
        &self,
        answer: Result<Standing>,
        sent: Moment,
        now: Moment,
        rules: &Rules,
    ) -> (RefreshResult, Moment) {
        let (mut state, answer) = (self.state(), answer.map(|answer| self.timing.without_margin(answer)));
        let result = state.apply_answer(answer, (sent, now), &self.timing, rules);
        let next = state.next_due();
        self.notify(state);
        (result, next)
    }

    /// Applies a hint, which is the engine's notification that the claim has been granted. The task that waits for the claim
    /// calls this. Returns whether the hint has started the hold, and when the driver must next act on the claim.
    pub(crate) fn apply_hint(&self, token: Token, now: Moment, rules: &Rules) -> (bool, Moment) {
        let mut state = self.state();
        (state.apply_hint(token, now, &self.timing, rules), state.next_due())
    }

    /// Makes a refresh due at once. Returns when the driver must next act on the claim.
    pub(crate) fn refresh_now(&self, now: Moment) -> Moment {
        let mut state = self.state();
        state.schedule.refresh_at = now;
        state.next_due()
    }

    /// See [`State::extend`].
    pub(crate) fn extend(&self, span: Duration, now: Moment) -> bool {
        self.state().extend(span, now, &self.timing)
    }

    /// Marks the claim as released. Returns whether it was a valid hold until now, or `None` if it was released already.
    pub(crate) fn release(&self, now: Moment) -> Option<bool> {
        let mut state = self.state();
        if matches!(state.phase, Phase::Ended(End::Released)) {
            return None;
        }
        let valid = state.is_valid(now);
        state.phase = Phase::Ended(End::Released);
        self.notify(state);
        Some(valid)
    }

    /// Makes the hold's end leave the claim in the engine, as a reservation. Returns false if the hold has already ended.
    pub(crate) fn keep_claim(&self, now: Moment) -> bool {
        let mut state = self.state();
        let is_valid = state.is_valid(now);
        state.keeps_claim |= is_valid;
        is_valid
    }

    /// Ends the claim with this error if it is waiting.
    pub(super) fn fail_waiter(&self, error: Error) {
        let mut state = self.state();
        if matches!(state.phase, Phase::Waiting) {
            state.phase = Phase::Ended(End::Failed(error));
        }
        self.notify(state);
    }

    /// Whether a refresh that became due at `due` must still be sent: the claim has not ended, and no request that was sent
    /// later has been answered.
    pub(super) fn needs_refresh(&self, due: Moment) -> bool {
        let state = self.state();
        !state.schedule.is_superseded(due) && !matches!(state.phase, Phase::Ended(_))
    }

    /// Advances the claim to `now`, and returns what the driver must do for it.
    pub(crate) fn due(&self, now: Moment, ttl_min: Duration) -> Due {
        let mut state = self.state();
        let held = match state.phase {
            // The task that released the claim also removes it from the registry.
            Phase::Ended(End::Released) => return Due::default(),
            Phase::Ended(End::Lost | End::Failed(_)) => return Due { ended: true, ..Due::default() },
            Phase::Held => true,
            Phase::Waiting => false,
        };
        if now >= state.deadline {
            let expired = Some(held && state.delivered);
            state.phase = Phase::Ended(End::Lost);
            self.notify(state);
            return Due { expired, ended: true, ..Due::default() };
        }
        let at_risk = state.check_risk(now);
        let ttl = state.begin_refresh(now, &self.timing, ttl_min);
        if at_risk.is_some() {
            self.notify(state);
        }
        let refresh =
            ttl.map(|ttl| Refresh { claim: self.key().clone(), ttl: ttl + self.timing.margin, raise: None });
        Due { refresh, held, at_risk, ..Due::default() }
    }
}
