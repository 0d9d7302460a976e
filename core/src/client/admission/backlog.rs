//! Waiting in the client, for a slot in the [window](crate::client::admission::window). The callers that wait here form the
//! *backlog*. The engine does not know about them yet.

use std::future::poll_fn;

use crate::claim::{ClaimRef, WAITING_TTL_MAX};
use crate::client::admission::window::{Admission, Outage, Ticket};
use crate::client::retry::{Limits, held_back};
use crate::client::{Shared, closed};
use crate::clock::Moment;
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::ledger::QUEUE_CLAIMS_MAX;
use crate::observe::What;

/// The result of a wait in the backlog that has ended with a slot.
pub(crate) struct Admitted<'a> {
    pub(crate) at: Moment,
    /// When to stop retrying an unavailable engine.
    pub(crate) give_up: Moment,
    pub(crate) event: QueuedEvent<'a>,
}

/// Waits for a slot for `claim`, behind `ahead` other callers. Returns `None` if the lock is busy or the timeout has ended.
/// This caller sends no request, so if the engine is unavailable, it fails with the errors of the callers that have slots.
pub(crate) async fn wait<'a>(
    shared: &'a Shared,
    ticket: &mut Ticket<'_>,
    limits: Limits,
    claim: ClaimRef,
    ahead: usize,
) -> Result<Option<Admitted<'a>>> {
    let event = QueuedEvent::report(shared, claim, ahead);
    let not_sent = |error: Error| Err(error.with_outcome(Outcome::NotApplied));
    let mut now = shared.env.now();
    loop {
        if shared.registry.is_closed() {
            return Err(closed());
        }
        let (wake_at, admission) =
            ((now + WAITING_TTL_MAX).min(limits.until()), poll_fn(|cx| ticket.poll_admission(cx)));
        let admitted = match shared.env.clock.in_time(wake_at, admission).await {
            Some(Admission::Slot) => true,
            Some(Admission::Busy) => break,
            None => false,
        };
        now = shared.env.now();
        if !admitted {
            ticket.sweep(now);
            if limits.timeout.is_try() {
                return Err(held_back());
            }
        }
        let outage = ticket.outage();
        let give_up = limits.give_up(outage.as_ref().map_or(now, |outage| outage.since));
        match outage {
            Some(outage) if now >= limits.until() => return not_sent(outage.error),
            // An attempt that began before this call does not show that the engine is still unavailable.
            Some(Outage { latest, error, .. }) if latest.start >= limits.began && latest.end >= give_up => {
                return not_sent(error);
            }
            None if now >= limits.until() && ticket.was_taken() => break,
            None if now >= limits.until() => return Err(held_back()),
            _ if admitted => {
                ticket.admitted();
                return Ok(Some(Admitted { at: now, give_up, event }));
            }
            _ => {}
        }
    }
    event.timed_out(limits);
    Ok(None)
}

pub(crate) fn full() -> Error {
    let message = format!("{QUEUE_CLAIMS_MAX} callers of this client already wait for the lock; retry later");
    Error::new(ErrorKind::QueueFull, "lock", message)
}

/// The observer's `Queued` event for a caller whose claim is not in the engine's queue. Dropping it reports the end of the wait.
pub(crate) struct QueuedEvent<'a> {
    shared: &'a Shared,
    /// `None` once the end of the wait has been reported, or the claim's `Hold` is responsible for reporting it.
    claim: Option<ClaimRef>,
    since: Moment,
}

impl<'a> QueuedEvent<'a> {
    pub(crate) fn report(shared: &'a Shared, claim: ClaimRef, ahead: usize) -> Self {
        shared.report(&claim, What::Queued { ahead: u32::try_from(ahead).unwrap_or(u32::MAX) });
        Self { shared, claim: Some(claim), since: shared.env.now() }
    }

    /// Records that the claim has joined the engine's queue. From now on, its `Hold` reports the end of the wait.
    pub(crate) fn joined(mut self) {
        self.claim = None;
    }

    pub(crate) fn timed_out(mut self, Limits { began, timeout, .. }: Limits) {
        if let Some(claim) = self.claim.take_if(|_| !timeout.is_probe()) {
            self.shared.report(&claim, What::TimedOut { waited: self.shared.env.now().since(began) });
        }
    }
}

impl Drop for QueuedEvent<'_> {
    fn drop(&mut self) {
        if let Some(claim) = self.claim.take() {
            self.shared.report(&claim, What::Withdrawn { waited: self.shared.env.now().since(self.since) });
        }
    }
}
