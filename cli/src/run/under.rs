//! Runs under a reservation. A run inside the command of such a run is a *part* of its work. Parts take turns, and the outer run
//! keeps other work out until they have stopped.

use std::cell::{Cell, OnceCell};
use std::pin::pin;
use std::time::Duration;

use leasehold::{Guard, Name};
use leasehold_core::FoundReservation;

use super::hold::on_terms;
use super::nested::{self, Outer};
use super::session::Session;
use crate::exit::Failure;
use crate::output::note;
use crate::reservation;

/// How long an outer run waits for its parts before it says so, and how long it pauses after an error.
const PAUSE: Duration = Duration::from_secs(1);

/// The reservation that a run works under.
pub(super) struct Under {
    found: FoundReservation,
    /// The enclosing run that works under it too.
    pub(super) outer: Cell<Option<Outer>>,
    /// Keeps further parts from starting, until the client is shut down.
    turn: OnceCell<Option<Guard>>,
}

/// Finds the reservation that the plan names, or else that of an enclosing run if it includes what the plan asks for.
pub(super) async fn find(Session { client, plan, .. }: &Session) -> Result<Option<Under>, Failure> {
    let mutex = |name: &Name| Ok::<_, Failure>(on_terms!(client.mutex(name.as_str())?, plan));
    let found = match &plan.reservation {
        Some(key) => reservation::find(client, &mutex(&plan.name)?, key).await?,
        None if plan.at_least.is_some() || !plan.members.is_empty() => return Ok(None),
        None => {
            let Some((name, token)) = nested::nearest_of(plan.locks()) else { return Ok(None) };
            let (weight, capacity) = nested::share(plan.mode);
            match mutex(name)?.find_reservation(token).await {
                Ok(Some(found)) if found.covers(weight, capacity) => found,
                _ => return Ok(None),
            }
        }
    };
    let outer = nested::worker_above(&found).await?;
    let is_under = plan.reservation.is_some() || outer.is_some();
    Ok(is_under.then(|| Under { found, outer: outer.into(), turn: OnceCell::new() }))
}

impl Under {
    /// Waits for this run's turn.
    pub(super) async fn work(&self, wait: Duration) -> leasehold::Result<Guard> {
        if self.outer.get().is_some() {
            let guard = self.found.work_inside(wait).await?;
            // The outer run may have finished before this one has joined the queue.
            self.outer.set(nested::worker_above(&self.found).await?);
            if self.outer.get().is_some() {
                return Ok(guard);
            }
        }
        self.found.work(wait).await
    }
}

/// Waits until no part of this run's work is left.
pub(super) async fn await_parts(Session { client, under, .. }: &Session) {
    let (Some(under), clock) = (under.get(), client.clock()) else { return };
    let mut parts = pin!(async {
        loop {
            match under.found.await_parts().await {
                Err(error) if error.is_transient() => clock.sleep_until(clock.now() + PAUSE).await,
                // A part would meet any other error too.
                turn => return drop(under.turn.set(turn.unwrap_or_default())),
            }
        }
    });
    if clock.in_time(clock.now() + PAUSE, &mut parts).await.is_none() {
        note("the command has exited; waiting for the runs that it has started under the reservation");
        parts.await;
    }
}
