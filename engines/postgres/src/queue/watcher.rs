//! The task that listens and polls for an engine's waiting claims, as [`Waiters`](crate::queue::waiters::Waiters) plans it.

use std::future::pending;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join;
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::{Hint, Moment};
use tokio::sync::mpsc;

use crate::connection::Session;
use crate::queue::Inner;
use crate::wire::request::{self, Poll, Position};

/// The pauses after failures.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// Runs until the engine is dropped. A message on `changed` means that there may be new work.
pub(crate) async fn run(engine: Weak<Inner>, mut changed: mpsc::Receiver<()>) {
    // `listener` is the session on which the engine last ran `LISTEN`.
    let (mut listener, mut backoff) = (Weak::new(), BACKOFF);
    while let Some(inner) = engine.upgrade() {
        let clock = inner.context.env.clock.clone();
        if inner.watch_once(&mut listener).await.is_none() {
            drop(inner);
            clock.sleep_until(clock.now() + backoff.next_delay()).await;
            continue;
        }
        backoff.reset();
        let (due, listens) = {
            let waiters = inner.waiters();
            (waiters.next_due(clock.now()), waiters.listening_since.is_some())
        };
        let lost = listens.then(|| listener.upgrade().map(|session| session.connection.lost()));
        drop(inner);
        let lost = async {
            match lost {
                Some(Some(lost)) => lost.await,
                Some(None) => {}
                None => pending().await,
            }
        };
        tokio::select! {
            _ = changed.recv() => {}
            () = clock.sleep_until(due) => {}
            // Pause before reconnecting, because the cause of the lost connection may persist for a while.
            () = lost => clock.sleep_until(clock.now() + backoff.delay()).await,
        }
    }
}

impl Inner {
    /// Starts or stops listening, and sends the polls that are due. Returns `None` if a request has failed.
    async fn watch_once(&self, listener: &mut Weak<Session>) -> Option<()> {
        let is_current = self.pool.is_main(listener);
        let (listens, (listen, polls)) = {
            let mut waiters = self.waiters();
            waiters.listening_since.take_if(|_| !is_current);
            let plan = waiters.plan(self.context.env.now());
            let listens = waiters.listening_since.is_some();
            waiters.listening_since.take_if(|_| !plan.0);
            (listens, plan)
        };
        if listen == listens && polls.is_empty() {
            return Some(());
        }
        let session = self.pool.main().await.ok()?;
        let switch = async {
            if listen != listens {
                let verb = if listen { "LISTEN" } else { "UNLISTEN" };
                session.connection.client.batch_execute(&format!("{verb} {}", self.context.channel)).await?;
            }
            Ok::<_, tokio_postgres::Error>(self.context.env.now())
        };
        // The server runs the poll after the `LISTEN`, so no grant is missed: the poll finds an earlier one, and a later one
        // is notified.
        let poll = request::poll(&session.connection.client, &session.statements, &polls);
        let Some((switched, positions)) = self.context.in_time(join(switch, poll)).await else {
            self.pool.forget(&session);
            return None;
        };
        let switched_at = switched.ok()?;
        if listen && !listens {
            self.waiters().listening_since = Some(switched_at);
            *listener = Arc::downgrade(&session);
            if !is_current {
                // Make every watched claim recheck. The loss of the previous session may have cost more than notifications:
                // the server may also have lost claims.
                self.context.inbox.look();
            }
        }
        self.record(&polls, positions.ok()?, switched_at);
        Some(())
    }

    /// Applies the results of polls that the server ran no earlier than `sent`.
    fn record(&self, polls: &[Poll], positions: Vec<Position>, sent: Moment) {
        let now = self.context.env.now();
        for (poll, Position { handoffs, floor, holders }) in polls.iter().zip(positions) {
            let mut waiters = self.waiters();
            let granted: Vec<_> =
                holders.into_iter().filter(|(id, _)| waiters.joined_at(&poll.name, *id).is_some()).collect();
            for (id, _) in &granted {
                waiters.remove(&poll.name, *id, now);
            }
            match handoffs {
                Some(handoffs) => waiters.polled(poll, handoffs, floor, (sent, now)),
                None => waiters.missed(poll, now),
            }
            drop(waiters);
            granted.into_iter().for_each(|(id, token)| self.context.notify_grant(id, token));
            if handoffs.is_none() {
                self.context.inbox.deliver(poll.id, Hint::Look);
            }
        }
    }
}
