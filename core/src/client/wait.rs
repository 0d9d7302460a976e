//! Waiting in the queue, in the caller's own task.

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

/// A claim in the queue. Dropped on the way, it is undone by the driver.
pub(super) struct Waiting<'a> {
    client: &'a Client,
    /// `None` once it is its holder's.
    hold: Option<Arc<Hold>>,
}

impl<'a> Waiting<'a> {
    pub(super) fn new(client: &'a Client, hold: Arc<Hold>) -> Self {
        Self { client, hold: Some(hold) }
    }

    /// Waits until it is held. Must be polled first in the poll in which the `join` was answered: until then nothing
    /// had happened to the claim, and whatever happens from then on wakes that poll's waker.
    pub(super) async fn wait(&mut self, until: Moment, ticket: &Ticket<'_>) -> Result<Attempt<Started>> {
        let shared = self.client.shared();
        let hold = self.hold.as_ref().expect("it is the holder's only when this is done");
        let mut hints = Some(shared.engine.watch(hold.key()));
        let mut timeout: Option<Sleep> = None;
        let mut news = false;
        let attempt = poll_fn(|cx| {
            // Hints come first: nearly always it is one that ends the waiting.
            if let Some(token) = hear_hints(shared, hold, &mut hints, cx) {
                return Poll::Ready(Ok(Attempt::Held(token)));
            }
            if std::mem::replace(&mut news, true) {
                if let Poll::Ready(attempt) = hear_driver(shared, hold, cx) {
                    return Poll::Ready(attempt);
                }
                // Each renewal wakes this task, which keeps its slot by showing that it is still polled.
                ticket.keep();
            }
            if until == Moment::NEVER {
                return Poll::Pending;
            }
            let timeout = timeout.get_or_insert_with(|| shared.env.clock.sleep_until(until));
            timeout.as_mut().poll(cx).map(|()| Ok(Attempt::TimedOut))
        })
        .await?;
        Ok(match attempt {
            Attempt::Held(token) => match self.hold.take() {
                Some(hold) => Attempt::Held(Started { hold, token }),
                None => Attempt::Again,
            },
            Attempt::Again => Attempt::Again,
            Attempt::TimedOut => Attempt::TimedOut,
        })
    }

    /// Its caller's timeout, which began then, has ended.
    pub(super) fn time_out(&self, began: Moment) {
        let shared = self.client.shared();
        let Some(hold) = self.hold.as_ref().filter(|_| shared.is_observed()) else { return };
        let reported = std::mem::take(&mut hold.state().reported);
        if reported != Reported::Nothing {
            shared.tell(hold.key(), What::TimedOut { waited: shared.env.now().since(began) });
        }
    }

    /// It has a holder, who sees to its end.
    pub(super) fn done(mut self) {
        self.hold = None;
    }
}

/// Reads the hints that there are; the token, if the hold has begun by one.
fn hear_hints(
    shared: &Shared,
    hold: &Arc<Hold>,
    hints: &mut Option<Hints>,
    cx: &mut Context<'_>,
) -> Option<Token> {
    let _home = shared.home();
    while let Some(stream) = hints {
        match stream.poll_next_unpin(cx) {
            Poll::Ready(Some(hint)) => {
                if let Some(token) = follow(shared, hold, hint) {
                    return Some(token);
                }
            }
            Poll::Ready(None) => *hints = None,
            Poll::Pending => break,
        }
    }
    None
}

/// Follows a hint: the hold begins under a token, or the driver looks.
fn follow(shared: &Shared, hold: &Arc<Hold>, hint: Hint) -> Option<Token> {
    // A fresh reading: whoever was paused since the hint was sent must not start.
    let now = shared.env.now();
    let (token, next) = match hint {
        Hint::Held(token) => {
            let (begun, next) = hold.hear_hint(token, now, &shared.rules);
            (begun.then_some(token), next)
        }
        Hint::Look => (None, hold.look(now)),
    };
    shared.registry.place(hold, next);
    token
}

/// Looks at what the driver has learnt by asking.
fn hear_driver(shared: &Shared, hold: &Arc<Hold>, cx: &mut Context<'_>) -> Poll<Result<Attempt<Token>>> {
    let mut state = hold.state();
    let now = shared.env.now();
    Poll::Ready(match (&state.phase, state.token) {
        (Phase::Waiting, _) => {
            state.waiter = Some(cx.waker().clone());
            return Poll::Pending;
        }
        // The news may be older than the claim: whoever was paused meanwhile must not start now.
        (Phase::Held, Some(token)) if (shared.rules.in_time)(now, state.deadline) => {
            if state.take(now) {
                let next = state.next();
                drop(state);
                shared.registry.place(hold, next);
            }
            Ok(Attempt::Held(token))
        }
        (Phase::Ended(End::Failed(error)), _) => Err(error.clone()),
        (Phase::Held | Phase::Ended(_), _) => Ok(Attempt::Again),
    })
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let Some(hold) = self.hold.take() else { return };
        let shared = self.client.shared();
        let now = shared.env.now();
        // Unless the client was shut down.
        if hold.release(now).is_some() {
            shared.send_off(&hold, false, now);
            shared.registry.strike(&hold);
        }
        // Last, for observers may panic.
        shared.tell_end(&hold, now, false);
    }
}
