//! The state machine of a claim: how the engine's answers and hints (its notifications to waiters) change its phase and its
//! deadline.

use std::task::Waker;
use std::time::Duration;

use super::Timing;
use super::schedule::Schedule;
use crate::claim::WAITING_TTL_MAX;
use crate::client::rules::{Rules, drift};
use crate::client::unanswered;
use crate::clock::Moment;
use crate::engine::Standing;
use crate::error::{Error, ErrorKind, Result};
use crate::mark::Mark;
use crate::token::Token;

/// A claim passes through these phases in order, and never goes back.
#[derive(Clone, Debug)]
pub(crate) enum Phase {
    Waiting,
    Held,
    Ended(End),
}

/// How a claim ended.
#[derive(Clone, Debug)]
pub(crate) enum End {
    /// The client released or withdrew it.
    Released,
    /// Its deadline passed, or the engine no longer has it.
    Lost,
    /// The claim was waiting, and got an error that is not transient.
    Failed(Error),
}

/// The phase whose start has been reported to the observers, and whose end has not.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) enum Reported {
    #[default]
    Nothing,
    Waits,
    Holds,
}

/// The effect of the answer to a refresh.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RefreshResult {
    /// There is nothing to report.
    Nothing,
    /// The hold was renewed, and is valid for this long.
    Renewed(Duration),
    /// The claim was not renewed, and is still valid for this long.
    Failed(Duration),
    /// This answer has ended the claim.
    Lost { was_held: bool },
    /// The claim had already ended, but the engine still has it. It needs another `leave`.
    Stray,
}

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) phase: Phase,
    /// The time until which the engine certainly keeps the claim, capped at `max_end`.
    pub(crate) deadline: Moment,
    /// The TTL in the latest answer.
    granted: Duration,
    pub(crate) token: Option<Token>,
    /// When the hold began. While the claim is waiting, when the wait began.
    pub(crate) started: Moment,
    /// The end of the maximum hold.
    max_end: Moment,
    /// The length of the grace period: the last part of the lease, in which a leader only stops its work. The hold cannot be
    /// extended during that period.
    grace: Duration,
    /// Whether `max_end` has moved since the latest refresh became due.
    is_extended: bool,
    /// When half of the lease will have passed without a renewal.
    risk_at: Moment,
    /// Whether the hold is *at risk*: the driver has seen `risk_at` pass, and no renewal has succeeded since.
    pub(crate) at_risk: bool,
    pub(super) schedule: Schedule,
    /// Why the latest renewal failed; `None` if it succeeded.
    pub(crate) renewal_error: Option<Error>,
    /// Whether the caller has received the hold. A caller that keeps its future but never polls it again does not receive the
    /// hold. An undelivered hold is not renewed, and its minimum hold does not apply, so that it cannot block others forever.
    pub(crate) delivered: bool,
    /// Whether the claim's TTL is capped by a maximum hold that has not begun yet, because its call is still acquiring
    /// further locks.
    pub(crate) is_provisional: bool,
    /// Whether the claim is a reservation, so that the end of this hold sends no `leave`.
    pub(crate) keeps_claim: bool,
    /// Whether a [stray](RefreshResult::Stray) answer has already caused another `leave`.
    left_again: bool,
    /// When a `join` or try was last given up, if a copy of it may still arrive.
    pub(crate) late_join: Option<Moment>,
    pub(crate) reported: Reported,
    /// The task that waits for the claim to be held.
    pub(crate) waiter: Option<Waker>,
    /// Whether a task has ever waited on [`Hold::changed`](super::Hold::changed).
    pub(crate) watched: bool,
}

impl State {
    /// The state after the answer to a `join` that was sent at `sent`. Returns `None` if the claim is not in the queue, or is held
    /// but already past its deadline. While the claim waits, every change wakes `waiter`.
    pub(in crate::client) fn first(
        answer: &Standing,
        (sent, now): (Moment, Moment),
        timing: &Timing,
        rules: &Rules,
        waiter: Option<Waker>,
    ) -> Option<Self> {
        let mut state = Self {
            phase: Phase::Waiting,
            // Start from the earliest possible time. Deadlines only move forward, so a later initial value could override
            // the deadline of the first answer.
            deadline: Moment::BOOT,
            granted: Duration::ZERO,
            token: None,
            started: now,
            max_end: Moment::NEVER,
            grace: Duration::ZERO,
            is_extended: false,
            risk_at: Moment::NEVER,
            at_risk: false,
            schedule: Schedule::new(),
            renewal_error: None,
            delivered: matches!(answer, Standing::Held { .. }),
            is_provisional: false,
            keeps_claim: false,
            left_again: false,
            late_join: None,
            reported: Reported::Nothing,
            waiter,
            watched: false,
        };
        state.apply_to_waiter(answer, (sent, now), timing, rules)?;
        Some(state)
    }

    pub(super) fn is_valid(&self, now: Moment) -> bool {
        self.is_held() && now < self.deadline
    }

    fn is_held(&self) -> bool {
        matches!(self.phase, Phase::Held)
    }

    /// Whether the lease already lasts until the end of the maximum hold.
    fn is_capped(&self) -> bool {
        self.deadline >= self.max_end
    }

    /// Like [`is_capped`](Self::is_capped), but tolerates the allowance for clock drift and the engine's rounding.
    fn is_nearly_capped(&self) -> bool {
        self.deadline + 2 * drift(self.granted) >= self.max_end
    }

    /// The length of the maximum hold, if the lease has lasted until its end.
    pub(crate) fn reached_limit(&self, now: Moment) -> Option<Duration> {
        let is_reached = self.renewal_error.is_none() && self.is_nearly_capped() && now >= self.deadline;
        is_reached.then(|| self.max_end.since(self.started))
    }

    /// The TTL from which the time between refreshes is computed.
    fn ttl(&self, timing: &Timing) -> Duration {
        if self.is_held() { timing.ttl } else { timing.ttl.min(WAITING_TTL_MAX) }
    }

    /// When the driver must next act on the claim; never, once it has ended.
    pub(crate) fn next_due(&self) -> Moment {
        if matches!(self.phase, Phase::Ended(_)) {
            return Moment::NEVER;
        }
        let risk = if self.at_risk { Moment::NEVER } else { self.risk_at };
        self.schedule.refresh_at.min(risk).min(self.deadline)
    }

    /// Why the hold ended before its release, as far as that is known.
    pub(crate) fn loss_reason(&self) -> String {
        match &self.renewal_error {
            Some(error) if self.keeps_claim && error.kind() == ErrorKind::Lost => {
                "its reservation was ended or unlocked, or the engine has lost it".into()
            }
            Some(error) => error.to_string(),
            None if self.is_nearly_capped() => "its at-most hold ended".into(),
            None => "it was not renewed in time, because the process was paused, its runtime was blocked or the client was \
                     shut down"
                .into(),
        }
    }

    /// Applies the answer to a refresh that was sent at `sent`.
    pub(super) fn apply_answer(
        &mut self,
        answer: Result<Standing>,
        (sent, now): (Moment, Moment),
        timing: &Timing,
        rules: &Rules,
    ) -> RefreshResult {
        self.schedule.record_answer(sent);
        match (&self.phase, answer) {
            (Phase::Ended(_), Ok(Standing::Held { .. } | Standing::Queued { .. }))
                if !self.left_again && !self.keeps_claim =>
            {
                self.left_again = true;
                RefreshResult::Stray
            }
            (Phase::Ended(_), _) => RefreshResult::Nothing,
            (_, Err(error)) if error.is_transient() => self.retry(error, timing, now),
            (Phase::Held, Err(error)) => self.retry(error, timing, now),
            (_, Err(error)) => self.end(End::Failed(error)),
            // A waiter accepts an answer only before its deadline. After that, the claim may have expired and a late `join` may
            // have queued its id again. A notification of a grant could then refer to either of the two claims.
            (Phase::Waiting, Ok(standing)) if (rules.in_time)(now, self.deadline) => self
                .apply_to_waiter(&standing, (sent, now), timing, rules)
                .unwrap_or_else(|| self.end(End::Lost)),
            // A renewal that arrives after the deadline does not revive the hold.
            (Phase::Held, Ok(Standing::Held { token, ttl }))
                if self.token == Some(token) && (rules.in_time)(now, self.deadline) =>
            {
                let deadline = (rules.deadline)(sent, now, ttl);
                self.renew(ttl, deadline, (sent, now), timing)
            }
            // This refresh was sent before the engine's notification of the grant started the hold, so its answer is out of
            // date.
            (Phase::Held, Ok(Standing::Queued { .. })) if sent < self.started => RefreshResult::Nothing,
            // The claim is lost: either the answer is too late, or the engine reports the claim as waiting, as held with
            // another token, or as gone.
            (_, Ok(standing)) => {
                if !matches!(standing, Standing::Held { token, .. } if self.token == Some(token)) {
                    self.renewal_error = Some(gone(self.renewal_error.take(), now < self.deadline));
                }
                self.end(End::Lost)
            }
        }
    }

    /// Handles the engine's answer that the claim was missing when a valid hold was released. Returns whether that proves a
    /// loss. It does not if the claim may have expired while the request was in flight, or if another `leave` may have
    /// removed the claim first.
    pub(crate) fn apply_missing(&mut self, now: Moment) -> bool {
        let is_lost = now < self.deadline && !self.left_again;
        if is_lost {
            self.renewal_error = Some(gone(self.renewal_error.take(), true));
        }
        is_lost
    }

    /// Renews a waiting claim or starts its hold. Returns `None` if the engine does not have the claim, or if it is held but already
    /// past its deadline.
    fn apply_to_waiter(
        &mut self,
        standing: &Standing,
        (sent, now): (Moment, Moment),
        timing: &Timing,
        rules: &Rules,
    ) -> Option<RefreshResult> {
        match *standing {
            Standing::Held { token, ttl } => {
                let deadline = (rules.deadline)(sent, now, ttl);
                (rules.in_time)(now, deadline).then(|| {
                    self.start(token, now, timing);
                    self.renew(ttl, deadline, (sent, now), timing)
                })
            }
            Standing::Queued { ttl, look_again, .. } => {
                self.granted = ttl;
                // Never move the deadline back, because answers can arrive out of order.
                self.deadline = self.deadline.max((rules.deadline)(sent, now, ttl));
                self.schedule.after_queued(sent, ttl, look_again, timing.id, rules);
                Some(RefreshResult::Nothing)
            }
            Standing::Refused(_) | Standing::Gone => None,
        }
    }

    /// Applies a hint, which is the engine's notification that the claim has been granted. Returns whether the hint has started
    /// the hold. If too little of the waiter's lease is left to start it, a refresh becomes due instead.
    pub(super) fn apply_hint(&mut self, token: Token, now: Moment, timing: &Timing, rules: &Rules) -> bool {
        if !matches!(self.phase, Phase::Waiting) {
            return false;
        }
        let Some(deadline) = (rules.hint_starts)(now, self.deadline, self.granted) else {
            self.schedule.after_hint(now, None);
            return false;
        };
        self.start(token, now, timing);
        self.delivered = true;
        self.deadline = deadline.min(self.max_end);
        self.schedule.after_hint(now, Some(self.deadline));
        self.deadline_changed(now);
        // The waiting task is the one that applies the hint, so it needs no wake-up.
        self.waiter = None;
        true
    }

    /// Records that the caller has received the hold. Returns whether a renewal was skipped meanwhile, and is now due.
    pub(crate) fn deliver(&mut self, now: Moment) -> bool {
        self.delivered = true;
        let skipped = self.schedule.refresh_at == Moment::NEVER && !self.is_capped();
        if skipped {
            self.schedule.refresh_at = now;
        }
        skipped
    }

    /// Makes the hold end `span` plus `grace` from now. The last `grace` of that time is a leader's grace period.
    pub(crate) fn limit(&mut self, span: Duration, grace: Duration, now: Moment) {
        (self.max_end, self.grace, self.is_provisional) = (now + span + grace, grace, false);
        self.deadline = self.deadline.min(self.max_end);
        self.deadline_changed(now);
    }

    /// Turns the rest of the lease into a grace period, so that the lease is neither renewed nor extended.
    pub(crate) fn let_expire(&mut self, now: Moment) {
        self.limit(Duration::ZERO, self.deadline.since(now), now);
    }

    /// Moves the end of the maximum hold to `span` from now, unless it is already later. The deadline does not move until
    /// the engine answers a renewal. Returns false if the hold has ended, or is in its grace period.
    pub(super) fn extend(&mut self, span: Duration, now: Moment, timing: &Timing) -> bool {
        let (end, is_valid) = (now + span + self.grace, self.is_valid(now + self.grace));
        if !is_valid || end <= self.max_end {
            return is_valid;
        }
        if self.is_nearly_capped() {
            self.schedule.after_extension(self.deadline, timing.ttl.min(end.since(now)));
        }
        (self.max_end, self.is_extended) = (end, true);
        // Keep the earlier `risk_at`, so that repeated calls cannot postpone the at-risk warning.
        let risk_at = self.risk_at;
        self.deadline_changed(now);
        self.risk_at = self.risk_at.min(risk_at);
        true
    }

    /// Marks the hold as at risk if `risk_at` has passed. Returns the hold's remaining time if it was not marked before and has
    /// been delivered to the application.
    pub(super) fn check_risk(&mut self, now: Moment) -> Option<Duration> {
        if !self.is_held() || self.at_risk || now < self.risk_at {
            return None;
        }
        self.at_risk = true;
        self.delivered.then(|| self.deadline.since(now))
    }

    /// If a refresh is due, records that and returns the TTL to ask for.
    pub(super) fn begin_refresh(
        &mut self,
        now: Moment,
        timing: &Timing,
        ttl_min: Duration,
    ) -> Option<Duration> {
        if !self.schedule.is_due(now) {
            return None;
        }
        if self.is_held() && !self.delivered {
            self.schedule.refresh_at = Moment::NEVER;
            return None;
        }
        if self.schedule.is_silent() {
            self.renewal_error.get_or_insert_with(|| unanswered("refresh"));
        }
        self.schedule.record_due(now, self.ttl(timing), self.is_held());
        self.is_extended = false;
        if self.at_risk {
            self.schedule.hurry(timing.ttl);
        }
        // Do not ask for time beyond the maximum hold, except to reach the engine's minimum TTL. A lease that already lasts
        // until the maximum hold ends is refreshed only after an alarm, by which the engine signals that any claim may have
        // been affected. That refresh asks for the full TTL, so that it cannot shorten the lease.
        let most = if self.is_capped() { timing.ttl } else { self.max_end.since(now) };
        Some(timing.ttl.min(most).max(ttl_min))
    }

    fn start(&mut self, token: Token, now: Moment, timing: &Timing) {
        self.phase = Phase::Held;
        self.token = Some(token);
        self.renewal_error = None;
        self.started = now;
        self.max_end = timing.at_most.map_or(Moment::NEVER, |span| now + span);
    }

    /// Extends the hold, which the engine has confirmed. An older answer never moves the deadline back.
    fn renew(
        &mut self,
        ttl: Duration,
        deadline: Moment,
        (sent, now): (Moment, Moment),
        timing: &Timing,
    ) -> RefreshResult {
        self.granted = ttl;
        self.deadline = self.deadline.max(deadline).min(self.max_end);
        self.at_risk = false;
        self.renewal_error = None;
        self.schedule.after_held(sent, ttl, timing.id);
        self.deadline_changed(now);
        RefreshResult::Renewed(self.deadline.since(now))
    }

    /// Sets when the hold becomes at risk. A lease that already lasts until the end of the maximum hold is never at risk,
    /// and is not renewed until the maximum hold is extended.
    fn deadline_changed(&mut self, now: Moment) {
        if self.is_capped() {
            (self.risk_at, self.schedule.refresh_at) = (Moment::NEVER, Moment::NEVER);
        } else {
            self.risk_at = now.plus(self.deadline.nanos_since(now) / 2);
            if self.is_extended {
                self.schedule.renew_before(self.deadline - self.grace, self.started);
            }
        }
    }

    fn retry(&mut self, error: Error, timing: &Timing, now: Moment) -> RefreshResult {
        self.renewal_error = Some(error);
        self.schedule.after_failure(now, self.ttl(timing), timing.id);
        if self.at_risk {
            self.schedule.hurry(timing.ttl);
        }
        RefreshResult::Failed(self.deadline.since(now))
    }

    fn end(&mut self, end: End) -> RefreshResult {
        let held = self.is_held() && self.delivered;
        self.phase = Phase::Ended(end);
        RefreshResult::Lost { was_held: held }
    }
}

/// The error for a hold that the engine no longer has. The previous error, if there is one, often explains why.
fn gone(previous: Option<Error>, is_within_lease: bool) -> Error {
    let message = if is_within_lease {
        "the engine no longer has the lock, although its lease had not ended: an operator unlocked it, or the engine had a \
         restart, a failover, a lost session or a clock jump"
    } else {
        "the engine no longer has the lock, and its lease has ended"
    };
    let gone = Error::new(ErrorKind::Lost, "refresh", message);
    match previous {
        Some(previous) => {
            gone.with_causes_of(&previous).with("last error", previous).with_mark(Mark::AfterFailedRenewal)
        }
        None => gone,
    }
}
