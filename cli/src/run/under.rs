//! Runs under a reservation. A run inside the command of such a run is a *part* of its work. Parts take turns, and the outer run
//! keeps other work out until they have stopped.

use std::cell::{Cell, OnceCell};
use std::time::Duration;

use leasehold::{Guard, Lease, Token};
use leasehold_core::FoundReservation;

use super::hold::on_terms;
use super::nested::{self, Outer};
use super::session::Session;
use crate::exit::Failure;
use crate::guardian::{MARGIN, has_children};
use crate::reservation;

/// How often a part checks that its outer run is alive, and how long an outer run pauses after an error.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
    let mutex = on_terms!(client.mutex(plan.name.as_str())?, plan);
    let found = match &plan.reservation {
        Some(key) => reservation::find(client, &mutex, key).await?,
        None if plan.at_least.is_some() || !plan.members.is_empty() => return Ok(None),
        None => {
            let Some(token) = nested::token_above(&plan.name).and_then(Token::new) else { return Ok(None) };
            let (weight, capacity) = nested::share(plan.mode);
            match mutex.find_reservation(token).await {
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

    /// Resolves if this is a part, and its outer run has died, so that other work may start.
    pub(super) async fn orphaned(&self, Session { client, .. }: &Session) {
        let Some(outer) = self.outer.get() else { return std::future::pending().await };
        while nested::is_alive(outer.pid) {
            client.clock().sleep_until(client.clock().now() + POLL_INTERVAL).await;
        }
    }

    /// Waits for the parts that have detached from the command. Returns false if the lease ends first.
    pub(super) async fn await_parts(&self, Session { client, .. }: &Session, lease: &Lease) -> bool {
        if self.outer.get().is_some() || !has_children() {
            return true;
        }
        let clock = client.clock();
        let parts = async {
            loop {
                match self.found.await_parts().await {
                    Ok(turn) => return self.turn.set(turn),
                    Err(error) if error.is_transient() => {
                        clock.sleep_until(clock.now() + POLL_INTERVAL).await
                    }
                    // A part would meet the same refusal.
                    Err(_) => return Ok(()),
                }
            }
        };
        let expiry = async {
            while clock.now() + MARGIN < lease.deadline() {
                clock.sleep_until(lease.deadline() - MARGIN).await;
            }
        };
        tokio::select! {
            biased;
            _ = parts => true,
            () = expiry => false,
        }
    }
}
