//! Lets the lock service use the scheduler for the requests that it forwards to an engine. It forwards them without a `Client`,
//! so there is no driver task to send the requests that are held back.

use std::sync::Arc;
use std::task::Wake;
use std::time::Duration;

use tokio::sync::{Mutex, oneshot};

use super::gate::{Gate, Permit};
use super::scheduler::{Key, Kind};
use crate::clock::{Clock, Moment};
use crate::engine::{EngineInfo, Standing};
use crate::error::Result;
use crate::name::Name;

/// Limits the joins that are in flight to one engine. Not part of the stable API.
#[derive(Debug)]
pub struct Limiter {
    gate: Arc<Gate<oneshot::Sender<Pass>>>,
    /// Held by the one waiting caller that currently dispatches the held-back joins, as the driver does in a client.
    dispatcher: Mutex<()>,
}

/// Counts a request as in flight until it is dropped. Not part of the stable API.
#[derive(Debug)]
pub struct Pass(Permit<oneshot::Sender<Pass>>);

/// Cancels a join that is still held back when this is dropped.
struct Submitted<'a> {
    gate: &'a Gate<oneshot::Sender<Pass>>,
    key: Key,
    since: Moment,
}

impl Limiter {
    /// A limiter for this engine.
    pub fn new(info: &EngineInfo, clock: Arc<dyn Clock>) -> Self {
        Self { gate: Gate::new(info, clock, Arc::default()), dispatcher: Mutex::new(()) }
    }

    /// Counts refreshes or leaves as in flight. They never wait, but they leave less room for joins.
    pub fn count(&self, claims: usize) -> Pass {
        Pass(self.gate.permit(self.gate.lock().start(Kind::Renewal, claims, self.gate.clock.now())))
    }

    /// Records that a lease with this TTL is being renewed, so that joins do not delay its renewals for too long.
    pub fn protect(&self, ttl: Duration) {
        self.gate.lock().budget.record_renewal(ttl, self.gate.clock.now());
    }

    /// The current limits on claims in flight: first for joins of locks that may be free, then for joins of taken locks. `None`
    /// if requests to this engine are not limited.
    pub fn limits(&self) -> Option<[usize; 2]> {
        self.gate.limits()
    }

    /// Whether any join is waiting for its turn.
    pub fn is_holding_back(&self) -> bool {
        self.gate.lock().is_holding_back()
    }

    /// Records that a call has ended. `until` is the time at which the call's timeout was due to end, even if the call ended
    /// sooner.
    pub fn call_ended(&self, name: &Name, began: Moment, until: Moment, is_granted: bool) {
        self.gate.begin_call(name, began).end(until, is_granted);
    }

    /// Records that the engine has queued or refused a claim.
    pub fn found_taken(&self, name: &Name) {
        self.gate.update(|scheduler, now| scheduler.contention.remember(name, now));
    }

    /// Waits until a join of `claims` claims may be sent. `name` is the lock of the first claim. The future must be polled
    /// or dropped, because it may be the one that dispatches the other callers' joins.
    pub async fn join(&self, name: &Name, claims: usize) -> Pass {
        let (gate, since) = (&self.gate, self.gate.clock.now());
        let kind = gate.lock().classify(Kind::Join, Some(name), since);
        if let Some(permit) = gate.admit(kind, claims, None, since) {
            return Pass(permit);
        }
        let (sender, pass) = oneshot::channel();
        let _submitted =
            Submitted { gate, key: gate.lock().submit(kind, claims, None, sender, since), since };
        gate.wakeup.wake_by_ref();
        tokio::select! {
            biased;
            Ok(pass) = pass => pass,
            never = self.dispatch() => never,
        }
    }

    async fn dispatch(&self) -> ! {
        let (gate, _dispatcher) = (&self.gate, self.dispatcher.lock().await);
        loop {
            match gate.next(gate.clock.now()) {
                // There is exactly one caller, because joins that are submitted without a lock's name are not batched.
                Ok((permit, mut callers)) => drop(callers.remove(0).send(Pass(permit))),
                Err(until) => _ = gate.clock.in_time(until, gate.wakeup.notified()).await,
            }
        }
    }
}

impl Pass {
    /// Ends a join with the engine's answers.
    pub fn joined(self, answers: &[Result<Standing>]) {
        self.0.joined(Some(answers));
    }
}

impl Drop for Submitted<'_> {
    fn drop(&mut self) {
        let (now, mut scheduler) = (self.gate.clock.now(), self.gate.lock());
        if scheduler.cancel(self.key).is_some() {
            scheduler.gave_up(now.since(self.since), now);
        }
    }
}
