//! Waiting in the engine's queue, in the caller's own task.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::StreamExt;

use crate::claim::Claim;
use crate::client::acquire::{Attempt, Started};
use crate::client::admission::scheduler::Kind;
use crate::client::admission::window::Ticket;
use crate::client::hold::{End, Hold, Phase, Reported};
use crate::client::removals::may_join_late;
use crate::client::send::Permit;
use crate::client::{Client, Shared};
use crate::clock::{Moment, Sleep};
use crate::engine::{Hint, Hints, Refusal, Reply, Standing};
use crate::error::Result;
use crate::observe::What;
use crate::token::Token;

/// A registered claim that has no guard yet. Dropping it withdraws the claim.
pub(super) struct Waiting<'a> {
    client: &'a Client,
    /// `None` once the hold has been handed over to code that will end it, such as a guard.
    hold: Option<Arc<Hold>>,
    /// The request that `last_try` has sent, until it is answered. The registry counts the claim as joining meanwhile, so that
    /// `shutdown` waits for it.
    call: Option<Box<(Reply<Standing>, Permit)>>,
}

impl<'a> Waiting<'a> {
    pub(super) fn new(client: &'a Client, hold: Arc<Hold>) -> Self {
        Self { client, hold: Some(hold), call: None }
    }

    /// Waits until the claim is held or has ended, or until `until`.
    ///
    /// This future must first be polled in the same task poll in which the `join` was answered or the claim's state was last
    /// checked. That lets the first poll skip the state: the claim has not changed since, and the waker that is registered
    /// for later changes is the current one.
    pub(super) async fn wait(&mut self, until: Moment, ticket: &Ticket<'_>) -> Attempt {
        let shared = self.client.shared();
        let hold = self.hold.as_ref().expect("the hold gets another owner only after the wait");
        let mut hints = Some(shared.engine.watch(hold.key()));
        let mut timeout: Option<Sleep> = None;
        let mut polled = false;
        let token = poll_fn(|cx| {
            // Poll the engine's notifications (hints) first, because one of them ends nearly every wait.
            if let Some(token) = poll_hints(shared, hold, &mut hints, cx) {
                return Poll::Ready(Ok(token));
            }
            if std::mem::replace(&mut polled, true) {
                if let Poll::Ready(token) = poll_state(shared, hold, cx) {
                    return Poll::Ready(token);
                }
                // Each renewal wakes this task. Tell the window that the future is still being polled, so that the caller keeps
                // its slot there.
                ticket.keep();
            }
            if until == Moment::NEVER {
                return Poll::Pending;
            }
            let timeout = timeout.get_or_insert_with(|| shared.env.clock.sleep_until(until));
            timeout.as_mut().poll(cx).map(|()| Err(Attempt::TimedOut))
        });
        let token = token.await;
        self.end(token)
    }

    /// Ends the wait with a `try_claim` of the claim, which keeps the lock if it has been granted and otherwise leaves the queue.
    /// A caller that does not get the lock still returns only at `until`.
    ///
    /// The caller is not given a guard while the try is in flight, because the try could reach the engine after that guard's
    /// release, and take the lock again.
    pub(super) async fn last_try(&mut self, claim: Claim, until: Moment, ticket: &Ticket<'_>) -> Attempt {
        let shared = self.client.shared();
        let (clock, sent) = (&shared.env.clock, shared.env.now());
        let hold = Arc::clone(self.hold.as_ref().expect("the hold gets another owner only after the wait"));
        if sent >= until {
            return Attempt::TimedOut;
        }
        let Some(permit) = shared.gate.admit(Kind::Leave, 1, None, sent) else {
            // Skip the try, because it would be answered too late if the scheduler held it back.
            return self.resume(&hold, until, ticket).await;
        };
        if !shared.registry.begin_join() {
            return Attempt::Again;
        }
        let (call, _) = &mut **self.call.insert(Box::new((shared.join(&[claim], true), permit)));
        let Some(answers) = clock.in_time(until, shared.await_reply(call)).await else {
            return Attempt::TimedOut;
        };
        let resent = call.was_resent();
        if let Some((_, permit)) = self.call.take().map(|call| *call) {
            permit.answered(Some(&answers));
        }
        if may_join_late(resent, answers.first()) {
            hold.state().late_join = Some(shared.env.now());
        }
        match answers.first().cloned() {
            Some(Ok(Standing::Refused(Refusal::Busy))) => {
                if hold.release(sent).is_some() {
                    shared.unregister(&hold);
                }
            }
            Some(Ok(standing @ (Standing::Held { .. } | Standing::Queued { .. }))) => {
                shared.apply_answer(&hold, Ok(standing), sent, shared.env.now());
            }
            // The claim is gone, or the try has failed and may still arrive.
            _ => self.withdraw(&hold),
        }
        shared.registry.end_join();
        shared.report_request("join", sent, Some(&answers));
        self.resume(&hold, until, ticket).await
    }

    /// Takes the lock if the claim is held, and otherwise waits until `until`.
    async fn resume(&mut self, hold: &Arc<Hold>, until: Moment, ticket: &Ticket<'_>) -> Attempt {
        let shared = self.client.shared();
        match poll_fn(|cx| Poll::Ready(poll_state(shared, hold, cx))).await {
            Poll::Ready(Ok(token)) => return self.end(Ok(token)),
            // The claim is still waiting, because the try was not sent or the server has treated it as a `join`.
            Poll::Pending => return self.wait(until, ticket).await,
            Poll::Ready(Err(_)) => self.withdraw(hold),
        }
        shared.env.clock.sleep_until(until).await;
        Attempt::TimedOut
    }

    fn end(&mut self, token: Result<Token, Attempt>) -> Attempt {
        match token {
            Ok(token) => {
                self.hold.take().map_or(Attempt::Again, |hold| Attempt::Held(Started { hold, token }))
            }
            Err(ended) => ended,
        }
    }

    /// Removes the claim from the engine's queue, unless that has been done. If a try is in flight, the removal waits for
    /// its answer.
    fn withdraw(&mut self, hold: &Arc<Hold>) {
        let shared = self.client.shared();
        let now = shared.env.now();
        let is_first = hold.release(now).is_some();
        match self.call.take().map(|call| *call) {
            Some((call, permit)) => {
                let mut leaving = hold.leaving(false, now);
                // The evictions must wait for the try's answer too.
                leaving.may_join_late = hold.state().late_join.take().is_some();
                shared.leave_after(Some(call), Some(permit), leaving);
                shared.registry.end_join();
            }
            None if is_first => shared.start_leave(hold, false, now),
            None => {}
        }
        if is_first {
            shared.unregister(hold);
        }
    }

    /// Reports to the observers that the caller's timeout, which started at `began`, has ended.
    pub(super) fn report_timeout(&self, began: Moment) {
        let shared = self.client.shared();
        let Some(hold) = self.hold.as_ref().filter(|_| shared.is_observed()) else { return };
        let reported = std::mem::take(&mut hold.state().reported);
        if reported != Reported::Nothing {
            shared.report(hold.key(), What::TimedOut { waited: shared.env.now().since(began) });
        }
    }

    /// Drops this without withdrawing the claim, because other code has become responsible for ending it.
    pub(super) fn disarm(mut self) {
        self.hold = None;
    }
}

/// Applies the hints that have arrived, which are the engine's notifications for a waiting claim. Returns the token if one of
/// them has started the hold.
fn poll_hints(
    shared: &Shared,
    hold: &Arc<Hold>,
    hints: &mut Option<Hints>,
    cx: &mut Context<'_>,
) -> Option<Token> {
    let _runtime = shared.enter_runtime();
    while let Some(stream) = hints {
        match stream.poll_next_unpin(cx) {
            Poll::Ready(Some(hint)) => {
                if let Some(token) = apply_hint(shared, hold, hint) {
                    return Some(token);
                }
            }
            Poll::Ready(None) => *hints = None,
            Poll::Pending => break,
        }
    }
    None
}

/// Applies one hint. Either starts the hold and returns its token, or makes the driver refresh the claim.
fn apply_hint(shared: &Shared, hold: &Arc<Hold>, hint: Hint) -> Option<Token> {
    // Read the clock now: a process that was paused since the hint was sent must not start the hold.
    let now = shared.env.now();
    let (token, next) = match hint {
        Hint::Held(token) => {
            let (started, next) = hold.apply_hint(token, now, &shared.rules);
            (started.then_some(token), next)
        }
        Hint::Look => (None, hold.refresh_now(now)),
    };
    shared.registry.reschedule(hold, next);
    token
}

/// Checks what the driver's refreshes have found. Returns the token if the claim is held, or else how the attempt has ended.
fn poll_state(shared: &Shared, hold: &Arc<Hold>, cx: &mut Context<'_>) -> Poll<Result<Token, Attempt>> {
    let mut state = hold.state();
    let now = shared.env.now();
    Poll::Ready(match (&state.phase, state.token) {
        (Phase::Waiting, _) => {
            state.waiter = Some(cx.waker().clone());
            return Poll::Pending;
        }
        // The process may have been paused since the grant, so check the deadline again.
        (Phase::Held, Some(token)) if (shared.rules.in_time)(now, state.deadline) => {
            if state.deliver(now) {
                let next = state.next_due();
                drop(state);
                shared.registry.reschedule(hold, next);
            }
            Ok(token)
        }
        (Phase::Ended(End::Failed(error)), _) => Err(Attempt::Failed(error.clone())),
        (Phase::Held | Phase::Ended(_), _) => Err(Attempt::Again),
    })
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let Some(hold) = self.hold.take() else { return };
        let shared = self.client.shared();
        self.withdraw(&hold);
        // This comes last, because observers may panic.
        shared.report_end(&hold, shared.env.now(), false);
    }
}
