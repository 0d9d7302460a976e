//! One claim as its client knows it: in which phase it is, and until when that can be believed.
//!
//! No I/O and no clock reads here: every change is told the time.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;

use tokio::sync::Notify;

use crate::claim::{Claim, ClaimId, ClaimRef, Leave, Refresh, WAITING_TTL_MAX};
use crate::client::registry::{Leaving, Position};
use crate::client::rules::Rules;
use crate::client::unanswered;
use crate::clock::{Moment, nanos};
use crate::engine::Standing;
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::token::Token;
use crate::util::backoff::Backoff;

/// A renewal is due after this part of the TTL, give or take a tenth of it.
const RENEW_PART: u64 = 3;
/// A holder repeats an unanswered request after this part of the TTL. A waiter keeps its usual pace, so that a slow engine gets no
/// more requests from its queues than a fast one.
const REPEAT_PART: u64 = 6;
/// Renewals that are due within this part of the TTL go together.
const WINDOW_PART: u64 = 12;
/// A hold that began by a hint is renewed to its full TTL this soon: at once, but so that holds which come and
/// go faster than this need no renewal.
const AFTER_HINT: Duration = Duration::from_millis(10);
/// The first pause after a failed request; it doubles up to the window.
const BACKOFF_MIN: Duration = Duration::from_millis(10);

/// Where a claim is in its life.
#[derive(Clone, Debug)]
pub(crate) enum Phase {
    /// It stands in the queue.
    Waiting,
    /// It is held.
    Held,
    /// It is over.
    Ended(End),
}

/// How a claim ended.
#[derive(Clone, Debug)]
pub(crate) enum End {
    /// Its owner let go of it.
    Released,
    /// Its time ran out, or the engine no longer has it.
    Lost,
    /// The engine cannot go on with it.
    Failed(Error),
}

/// What an observer has been told of a claim, and not how that ended.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) enum Reported {
    #[default]
    Nothing,
    Waits,
    Holds,
}

/// What paces a claim's requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    id: ClaimId,
    ttl: Duration,
    at_most: Option<Duration>,
    at_least: Duration,
}

impl Terms {
    pub(super) fn of(claim: &Claim, at_most: Option<Duration>) -> Self {
        Self { id: claim.id, ttl: claim.ttl, at_most, at_least: claim.at_least }
    }
}

/// A claim that the engine has answered for, and what its client knows of it.
#[derive(Debug)]
pub(crate) struct Hold {
    /// The request that ends it.
    pub(crate) leave: Leave,
    terms: Terms,
    state: Mutex<State>,
    /// Notified at every change of phase or deadline, if somebody watches.
    pub(crate) changed: Notify,
    pub(super) position: Position,
    /// Set while the caller has declared that it fences and has not read the token.
    pub(crate) token_unread: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) phase: Phase,
    /// Until when the last answer can be believed.
    pub(crate) deadline: Moment,
    /// The TTL of the last answer.
    pub(crate) granted: Duration,
    pub(crate) token: Option<Token>,
    /// When the hold began.
    pub(crate) started: Moment,
    /// Half of the validity is gone and nobody has confirmed it since.
    pub(crate) at_risk: bool,
    /// The end of the at-most hold.
    ends: Moment,
    /// When to say that it is at risk.
    risk_at: Moment,
    /// When to ask again.
    ask_at: Moment,
    /// How many nanoseconds earlier that may be, to go together with others.
    window: u64,
    failures: u32,
    /// Whether a refresh has been sent since the last answer.
    asked: bool,
    /// When the latest refresh became due.
    asked_at: Moment,
    /// When the latest refresh that has been answered was sent.
    last_answered: Moment,
    /// Whether an answer after its end has caused another `leave`.
    left_again: bool,
    /// Why the hold has not been renewed since its last renewal, if that was tried.
    pub(crate) renewal_error: Option<Error>,
    pub(super) reported: Reported,
    /// Who waits for it to be held.
    pub(crate) waiter: Option<Waker>,
    /// Whether its caller has what it asked for. A future that is kept and never polled again does not learn that it holds, and must
    /// not keep the others out for ever: its hold is not renewed. Nor does an at-least hold begin for who never got it.
    pub(crate) taken: bool,
    /// Whether anybody looks at [`Hold::changed`].
    pub(crate) watched: bool,
}

/// What is due for a claim.
#[derive(Debug, Default)]
pub(crate) struct Due {
    /// Ask the engine.
    pub(crate) refresh: Option<Refresh>,
    /// Whether that renews a hold, and not a place in the queue.
    pub(crate) held: bool,
    /// It has just become at risk, with this much left.
    pub(crate) at_risk: Option<Duration>,
    /// Its time has just run out; whether it was held.
    pub(crate) ran_out: Option<bool>,
    /// Whether it is over.
    pub(crate) over: bool,
}

/// What an answer meant.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RefreshResult {
    /// Nothing to tell.
    Nothing,
    /// Renewed, with this much validity.
    Renewed(Duration),
    /// Not renewed; this much validity is left.
    Failed(Duration),
    /// Over by this answer; whether it was held.
    Lost(bool),
    /// It was over before: whatever the engine has under this id must go.
    Stray,
}

impl Hold {
    /// A claim of which nobody but its owner knows yet.
    pub(super) fn new(claim: Claim, terms: Terms, state: State) -> Arc<Self> {
        Arc::new(Self {
            leave: claim.into_leave(),
            terms,
            state: Mutex::new(state),
            changed: Notify::new(),
            token_unread: AtomicBool::new(false),
            position: Position::default(),
        })
    }

    /// Which claim it is.
    pub(crate) fn key(&self) -> &ClaimRef {
        &self.leave.claim
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        // State changes are plain assignments: a panic elsewhere cannot leave one half done.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// When something is due for it.
    pub(crate) fn next(&self) -> Moment {
        self.state().next()
    }

    /// When the engine has forgotten it if nothing is asked for it after `now`.
    pub(crate) fn dead_by(&self, now: Moment) -> Moment {
        now + self.terms.ttl
    }

    /// The duty to end it.
    pub(super) fn leaving(&self, now: Moment) -> Leaving {
        Leaving {
            leave: self.leave.clone(),
            until: self.dead_by(now),
            failures: 0,
            _release: None,
            slot: None,
        }
    }

    /// The same for an owner who never got it.
    pub(super) fn withdrawing(&self, now: Moment) -> Leaving {
        Leaving::withdrawal(self.key().clone(), (self.terms.ttl, self.terms.at_least), now)
    }

    /// Tells whoever is interested that something has changed.
    fn announce(&self, mut state: MutexGuard<'_, State>) {
        let (waiter, watched) = (state.waiter.take(), state.watched);
        drop(state);
        if let Some(waiter) = waiter {
            waiter.wake();
        }
        if watched {
            self.changed.notify_waiters();
        }
    }

    /// Whether it is held and may be believed in at `now`.
    pub(crate) fn is_valid(&self, now: Moment) -> bool {
        let state = self.state();
        matches!(state.phase, Phase::Held) && now < state.deadline
    }

    /// The error for a hold that ended before its release, with the reason as far as it is known.
    pub(crate) fn lost(&self) -> Error {
        let state = self.state();
        let reason = state.loss_reason();
        let lost = Error::new(
            ErrorKind::Lost,
            "release",
            format!("the lock was lost before it was released: {reason}"),
        )
        .with_outcome(Outcome::Applied)
        .with("lock", &self.key().name);
        match state.renewal_error.clone() {
            Some(cause) => lost.with_source(cause),
            None => lost,
        }
    }

    /// Takes in the answer to a request that was sent at `sent`: what it meant, and when something is due next.
    pub(crate) fn hear(
        &self,
        answer: Result<Standing>,
        sent: Moment,
        now: Moment,
        rules: &Rules,
    ) -> (RefreshResult, Moment) {
        let mut state = self.state();
        state.asked = false;
        state.last_answered = state.last_answered.max(sent);
        let heard = match (&state.phase, answer) {
            (Phase::Ended(_), Ok(Standing::Held { .. } | Standing::Queued { .. })) if !state.left_again => {
                state.left_again = true;
                RefreshResult::Stray
            }
            (Phase::Ended(_), _) => RefreshResult::Nothing,
            (_, Err(error)) if error.is_transient() => state.failed(error, &self.terms, now),
            (Phase::Held, Err(error)) => state.failed(error, &self.terms, now),
            (_, Err(error)) => state.end(End::Failed(error)),
            // After its deadline it may have died and been queued anew by a late join: nobody knows of what life a
            // hint would be.
            (Phase::Waiting, Ok(standing)) if (rules.in_time)(now, state.deadline) => state
                .stand(&standing, (sent, now), &self.terms, rules)
                .unwrap_or_else(|| state.end(End::Lost)),
            // What was lost stays lost.
            (Phase::Held, Ok(Standing::Held { token, ttl }))
                if state.token == Some(token) && (rules.in_time)(now, state.deadline) =>
            {
                let deadline = (rules.deadline)(sent, now, ttl);
                state.renew(ttl, deadline, (sent, now), &self.terms)
            }
            // Asked before the hold began by a hint, which has overtaken the answer.
            (Phase::Held, Ok(Standing::Queued { .. })) if sent < state.started => RefreshResult::Nothing,
            // A hold that the engine has as waiting, refused or under another token is not this hold.
            (_, Ok(standing)) => {
                if !matches!(standing, Standing::Held { token, .. } if state.token == Some(token)) {
                    state.renewal_error = Some(gone(state.renewal_error.take()));
                }
                state.end(End::Lost)
            }
        };
        let next = state.next();
        self.announce(state);
        (heard, next)
    }

    /// Takes in a hint that it is held, in the task that waits for it: whether the hold has begun by it (if too
    /// little of its time is left, the driver looks), and when something is due next.
    pub(crate) fn hear_hint(&self, token: Token, now: Moment, rules: &Rules) -> (bool, Moment) {
        let mut state = self.state();
        if !matches!(state.phase, Phase::Waiting) {
            return (false, state.next());
        }
        let deadline = (rules.hint_starts)(now, state.deadline, state.granted);
        if let Some(deadline) = deadline {
            state.start(token, now, self.terms.at_most);
            state.taken = true;
            state.deadline = deadline.min(state.ends);
            let soon = nanos(AFTER_HINT).min(state.deadline.nanos_since(now) / 4);
            state.plan(now, now.plus(soon));
            // It hears of this here: woken as well, it would run once more for nothing.
            state.waiter = None;
        } else {
            state.ask_at = now;
        }
        state.window = 0;
        (deadline.is_some(), state.next())
    }

    /// Asks at the next opportunity; says when that is.
    pub(crate) fn look(&self, now: Moment) -> Moment {
        let mut state = self.state();
        state.ask_at = now;
        state.next()
    }

    /// Has the hold end then at the latest; says when something is due next.
    pub(super) fn end_by(&self, ends: Moment, now: Moment) -> Moment {
        let mut state = self.state();
        state.ends = ends;
        state.deadline = state.deadline.min(ends);
        let ask_at = state.ask_at;
        state.plan(now, ask_at);
        state.next()
    }

    /// Lets go of it. Whether it was valid until now; `None` if it was released already.
    pub(crate) fn release(&self, now: Moment) -> Option<bool> {
        let mut state = self.state();
        if matches!(state.phase, Phase::Ended(End::Released)) {
            return None;
        }
        let valid = matches!(state.phase, Phase::Held) && now < state.deadline;
        state.phase = Phase::Ended(End::Released);
        self.announce(state);
        Some(valid)
    }

    /// If it waits, it does so in vain.
    pub(super) fn despair(&self, why: Error) {
        let mut state = self.state();
        if matches!(state.phase, Phase::Waiting) {
            state.phase = Phase::Ended(End::Failed(why));
        }
        self.announce(state);
    }

    /// Whether a refresh that became due at `due` must still be sent: the claim has not ended, and no request that was sent
    /// later has been answered.
    pub(super) fn needs_refresh(&self, due: Moment) -> bool {
        let state = self.state();
        state.last_answered <= due && !matches!(state.phase, Phase::Ended(_))
    }

    /// What is due at `now`.
    pub(crate) fn due(&self, now: Moment, ttl_min: Duration) -> Due {
        let mut state = self.state();
        let mut due = Due::default();
        let held = match state.phase {
            // Whoever lets go of it takes it out of the registry.
            Phase::Ended(End::Released) => return due,
            Phase::Ended(End::Lost | End::Failed(_)) => return Due { over: true, ..due },
            Phase::Held => true,
            Phase::Waiting => false,
        };
        if now >= state.deadline {
            let ran_out = Some(held && state.taken);
            state.phase = Phase::Ended(End::Lost);
            self.announce(state);
            return Due { ran_out, over: true, ..due };
        }
        if held && !state.at_risk && now >= state.risk_at {
            state.at_risk = true;
            due.at_risk = state.taken.then(|| state.deadline.since(now));
        }
        if state.ask_at <= now.plus(state.window) {
            if held && !state.taken {
                // There is nobody to renew it for.
                state.ask_at = Moment::NEVER;
            } else {
                state.ask_at =
                    now.plus(state.pace(&self.terms) / if held { REPEAT_PART } else { RENEW_PART });
                // Not beyond the at-most hold, unless the engine grants no less. One that lasts until then anyway is only asked for
                // after an alarm, and that must not cut it short.
                let most = if state.deadline < state.ends { state.ends.since(now) } else { self.terms.ttl };
                let ttl = self.terms.ttl.min(most).max(ttl_min);
                due.refresh = Some(Refresh { claim: self.key().clone(), ttl, raise: None });
                (due.held, state.asked_at) = (held, now);
                if std::mem::replace(&mut state.asked, true) {
                    state.renewal_error.get_or_insert_with(|| unanswered("refresh"));
                }
            }
        }
        if due.at_risk.is_some() {
            self.announce(state);
        }
        due
    }
}

impl State {
    /// As the answer to a `join` has it that was sent at `sent`; `None` if the claim is not in the queue, or is held
    /// but can no longer be believed in. If it waits, `waiter` is woken at every change.
    pub(super) fn first(
        answer: &Standing,
        (sent, now): (Moment, Moment),
        terms: &Terms,
        rules: &Rules,
        waiter: Option<Waker>,
    ) -> Option<Self> {
        let mut state = Self {
            phase: Phase::Waiting,
            // Nothing has been promised yet; a later deadline here would outlive the margin of the first answer.
            deadline: Moment::BOOT,
            granted: Duration::ZERO,
            token: None,
            started: now,
            at_risk: false,
            ends: Moment::NEVER,
            risk_at: Moment::NEVER,
            ask_at: Moment::NEVER,
            window: 0,
            failures: 0,
            asked: false,
            asked_at: Moment::BOOT,
            last_answered: Moment::BOOT,
            left_again: false,
            renewal_error: None,
            reported: Reported::Nothing,
            waiter,
            taken: matches!(answer, Standing::Held { .. }),
            watched: false,
        };
        state.stand(answer, (sent, now), terms, rules)?;
        Some(state)
    }

    /// When something is due; never, once it is over.
    pub(crate) fn next(&self) -> Moment {
        if matches!(self.phase, Phase::Ended(_)) {
            return Moment::NEVER;
        }
        let risk = if self.at_risk { Moment::NEVER } else { self.risk_at };
        self.ask_at.min(risk).min(self.deadline)
    }

    /// Why the hold ended before its release, as far as that is known.
    pub(super) fn loss_reason(&self) -> String {
        match &self.renewal_error {
            Some(error) => error.to_string(),
            None if self.deadline >= self.ends => "its at-most hold ended".into(),
            None => "it was not renewed in time, because the process was paused, its runtime was blocked or the client was \
                     shut down"
                .into(),
        }
    }

    /// The hold begins.
    fn start(&mut self, token: Token, now: Moment, at_most: Option<Duration>) {
        self.phase = Phase::Held;
        self.token = Some(token);
        self.renewal_error = None;
        self.started = now;
        self.ends = at_most.map_or(Moment::NEVER, |span| now + span);
    }

    /// It waits or its hold begins, as the engine says; `None` if the engine does not have it, or if it is held but
    /// can no longer be believed in.
    fn stand(
        &mut self,
        standing: &Standing,
        (sent, now): (Moment, Moment),
        terms: &Terms,
        rules: &Rules,
    ) -> Option<RefreshResult> {
        match *standing {
            Standing::Held { token, ttl } => {
                let deadline = (rules.deadline)(sent, now, ttl);
                (rules.in_time)(now, deadline).then(|| {
                    self.start(token, now, terms.at_most);
                    self.renew(ttl, deadline, (sent, now), terms)
                })
            }
            Standing::Queued { ttl, look_again, .. } => {
                self.granted = ttl;
                // An answer may be late, and another one there before it.
                self.deadline = self.deadline.max((rules.deadline)(sent, now, ttl));
                self.failures = 0;
                if sent < self.asked_at {
                    // A later refresh is in flight. Planning the next one from both answers would double their rate.
                    return Some(RefreshResult::Nothing);
                }
                let pace = spread(nanos(ttl) / RENEW_PART, terms.id, sent);
                self.ask_at = sent + (rules.look)(look_again, Duration::from_nanos(pace));
                // An early look at what can die then would see nothing.
                self.window = if nanos(look_again) < pace { 0 } else { nanos(ttl) / WINDOW_PART };
                Some(RefreshResult::Nothing)
            }
            Standing::Refused(_) | Standing::Gone => None,
        }
    }

    /// The engine has confirmed the hold. A deadline only moves forward.
    fn renew(
        &mut self,
        ttl: Duration,
        deadline: Moment,
        (sent, now): (Moment, Moment),
        terms: &Terms,
    ) -> RefreshResult {
        self.granted = ttl;
        self.deadline = self.deadline.max(deadline).min(self.ends);
        self.at_risk = false;
        self.failures = 0;
        self.renewal_error = None;
        self.plan(now, sent.plus(spread(nanos(ttl) / RENEW_PART, terms.id, sent)));
        self.window = nanos(ttl) / WINDOW_PART;
        RefreshResult::Renewed(self.deadline.since(now))
    }

    /// Sets when to warn and when to ask again. A hold that ends when its at-most says is not at risk, and has nothing to gain.
    fn plan(&mut self, now: Moment, ask_at: Moment) {
        let risk_at = now.plus(self.deadline.nanos_since(now) / 2);
        let ends = self.deadline >= self.ends;
        (self.risk_at, self.ask_at) = if ends { (Moment::NEVER, Moment::NEVER) } else { (risk_at, ask_at) };
    }

    /// The answer is an error; ask again soon, and ever less often.
    fn failed(&mut self, error: Error, terms: &Terms, now: Moment) -> RefreshResult {
        self.renewal_error = Some(error);
        let window = Duration::from_nanos(self.pace(terms) / WINDOW_PART);
        let pause = Backoff::new(BACKOFF_MIN, window).delay_after(self.failures.min(16));
        self.failures += 1;
        self.ask_at = now.plus(spread(nanos(pause), terms.id, now));
        self.window = 0;
        RefreshResult::Failed(self.deadline.since(now))
    }

    /// Its caller has it now; whether it must be renewed at once, for that was not done while nobody had it.
    pub(super) fn take(&mut self, now: Moment) -> bool {
        self.taken = true;
        let late = self.ask_at == Moment::NEVER && self.deadline < self.ends;
        if late {
            self.ask_at = now;
        }
        late
    }

    fn end(&mut self, end: End) -> RefreshResult {
        let held = matches!(self.phase, Phase::Held) && self.taken;
        self.phase = Phase::Ended(end);
        RefreshResult::Lost(held)
    }

    /// The time to live that requests are paced by, in nanoseconds.
    fn pace(&self, terms: &Terms) -> u64 {
        nanos(if matches!(self.phase, Phase::Held) { terms.ttl } else { terms.ttl.min(WAITING_TTL_MAX) })
    }
}

/// The engine has answered that it does not have a hold. The failure that came just before, if any, often tells why.
fn gone(before: Option<Error>) -> Error {
    let message = "the engine no longer has the lock: it expired, was unlocked by hand, or its session or data was lost";
    let gone = Error::new(ErrorKind::Lost, "refresh", message);
    match before {
        Some(before) => gone.with("last error", before),
        None => gone,
    }
}

/// A span in nanoseconds give or take a tenth, so that claims of one second do not stay together for ever. The id is
/// random and the moment changes: no other randomness is needed.
fn spread(span: u64, id: ClaimId, at: Moment) -> u64 {
    let bits = (id.0 as u64).wrapping_add(at.as_nanos()).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 56;
    span - span / 10 + span / 1280 * bits
}

#[cfg(test)]
mod tests;
