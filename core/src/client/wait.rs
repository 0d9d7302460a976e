//! Waiting in the engine's queue, in the caller's own task.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::StreamExt;

use crate::client::acquire::{Attempt, Started};
use crate::client::admission::window::Ticket;
use crate::client::hold::{End, Hold, Phase, Reported};
use crate::client::{Client, Shared};
use crate::clock::{Moment, Sleep};
use crate::engine::{Hint, Hints};
use crate::error::Result;
use crate::observe::What;
use crate::token::Token;

/// A registered claim that has no guard yet. Dropping it withdraws the claim.
pub(super) struct Waiting<'a> {
    client: &'a Client,
    /// `None` once the hold has another owner.
    hold: Option<Arc<Hold>>,
}

impl<'a> Waiting<'a> {
    pub(super) fn new(client: &'a Client, hold: Arc<Hold>) -> Self {
        Self { client, hold: Some(hold) }
    }

    /// Waits until the claim is held or has ended, or until `until`.
    ///
    /// Its first poll must be the one in which the `join` was answered. The claim has not changed before that poll, and every later
    /// change wakes that poll's waker.
    pub(super) async fn wait(&mut self, until: Moment, ticket: &Ticket<'_>) -> Attempt {
        let shared = self.client.shared();
        let hold = self.hold.as_ref().expect("the hold gets another owner only after the wait");
        let mut hints = Some(shared.engine.watch(hold.key()));
        let mut timeout: Option<Sleep> = None;
        let mut polled = false;
        let token = poll_fn(|cx| {
            // Hints come first, because a hint ends nearly every wait.
            if let Some(token) = poll_hints(shared, hold, &mut hints, cx) {
                return Poll::Ready(Ok(token));
            }
            if std::mem::replace(&mut polled, true) {
                if let Poll::Ready(token) = poll_state(shared, hold, cx) {
                    return Poll::Ready(token);
                }
                // Each renewal wakes this task, which keeps its slot by showing that it is still polled.
                ticket.keep();
            }
            if until == Moment::NEVER {
                return Poll::Pending;
            }
            let timeout = timeout.get_or_insert_with(|| shared.env.clock.sleep_until(until));
            timeout.as_mut().poll(cx).map(|()| Err(Attempt::TimedOut))
        });
        match token.await {
            Ok(token) => {
                self.hold.take().map_or(Attempt::Again, |hold| Attempt::Held(Started { hold, token }))
            }
            Err(ended) => ended,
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

    /// Keeps the claim, because another owner will end it.
    pub(super) fn disarm(mut self) {
        self.hold = None;
    }
}

/// Applies the hints that have arrived. Returns the token if one of them has started the hold.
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

/// Starts the hold and returns its token, or has the driver poll the engine.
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
        let now = shared.env.now();
        // `shutdown` may have released it already.
        if hold.release(now).is_some() {
            shared.start_leave(&hold, false, now);
            shared.registry.remove(&hold);
        }
        // This comes last, because observers may panic.
        shared.report_end(&hold, now, false);
    }
}
