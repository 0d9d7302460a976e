//! Removes *orphans* in the background: claims that have no owner any more, but that the engine may have, or may still get.
//!
//! Every failed call can leave one, so their number and the rate of their removals have limits. The client, the lock service and
//! the quorum all use this module. ADR 85 gives the reasons for its design.

mod pace;
mod table;
#[cfg(test)]
mod tests;

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};

use crate::claim::{ClaimRef, Leave, Manner};
use crate::clock::{Clock, Moment};
use crate::engine::{Batch, Engine, Standing};
use crate::error::{Outcome, Result};
use crate::sync::Unpoisoned;
use pace::{Kind, Pace, REPEAT_PAUSE_MAX, REPEAT_PAUSE_MIN};
use table::Table;

/// How long a request may be on its way. By default, Linux retransmits for a little over 15 minutes.
pub const LATE_MAX: Duration = Duration::from_secs(16 * 60);

/// Whether a copy of a claim's `join` or try may still arrive, after this answer or without one.
pub fn may_join_late(resent: bool, answer: Option<&Result<Standing>>) -> bool {
    resent
        || answer.is_none_or(|answer| answer.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown))
}

/// A claim that no caller owns.
#[derive(Clone, Debug)]
pub struct Orphan {
    /// The claim. Its id must never be used again, because a removal would end the later hold.
    pub claim: ClaimRef,
    /// The claim's TTL.
    pub ttl: Duration,
    /// The claim's minimum hold, or the length of its reservation.
    pub at_least: Duration,
    /// When the claim's last request was given up.
    pub since: Moment,
}

impl Orphan {
    /// How long the claim would block its lock.
    pub(super) fn blocks_for(&self) -> Duration {
        self.ttl.max(self.at_least)
    }
}

/// The removals that are still to be sent to one engine. Nothing is sent unless [`run`](Self::run) is polled.
#[derive(Debug)]
pub struct Removals {
    retries: Queue,
    repeats: Queue,
}

#[derive(Debug)]
struct Queue {
    table: Mutex<Table>,
    added: Notify,
}

impl Default for Removals {
    fn default() -> Self {
        let queue = |kind| Queue { table: Mutex::new(Table::new(kind)), added: Notify::new() };
        Self { retries: queue(Kind::Retry), repeats: queue(Kind::Repeat) }
    }
}

impl Removals {
    /// Retries a removal that has failed, until the engine confirms it. The result fails if the claim expires first, or if more
    /// important claims displace it. Dropping the result does not stop the retries.
    pub fn retry(&self, orphan: Orphan, manner: Manner) -> oneshot::Receiver<()> {
        let (until, (confirmed, result)) = (orphan.since + orphan.blocks_for(), oneshot::channel());
        self.retries.table().add(orphan, manner, Moment::BOOT..=until, Some(confirmed));
        self.retries.added.notify_one();
        result
    }

    /// Evicts a claim again and again, for as long as its `join` or try may still arrive. That starts soon after `ended`. No caller
    /// may rely on the claim or on its minimum hold after that time.
    pub fn repeat(&self, orphan: Orphan, ended: Moment) {
        // A short claim needs no removal once the pauses are as long as its TTL.
        let is_short = orphan.blocks_for() <= REPEAT_PAUSE_MAX;
        let until = orphan.since + if is_short { 4 * REPEAT_PAUSE_MAX } else { LATE_MAX };
        if ended <= until {
            // A release could hand the lock to a local waiter, which is wrong if the claim has been queued again behind another
            // holder.
            self.repeats.table().add(orphan, Manner::Evict, ended + REPEAT_PAUSE_MIN..=until, None);
            self.repeats.added.notify_one();
        }
    }

    /// Sends the removals for ever. The repeats back off while `is_busy` returns true.
    ///
    /// # Cancel safety
    /// If the future is dropped, the batches in flight count as failed.
    pub async fn run(&self, engine: &dyn Engine, clock: &dyn Clock, is_busy: impl Fn() -> bool) -> ! {
        tokio::select! {
            biased;
            never = self.retries.run(engine, clock, || false) => never,
            never = self.repeats.run(engine, clock, is_busy) => never,
        }
    }

    /// The removals that are being retried.
    pub(super) fn unconfirmed(&self) -> Vec<Leave> {
        self.retries.table().leaves()
    }
}

impl Queue {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unpoisoned()
    }

    /// Sends one batch at a time.
    async fn run(&self, engine: &dyn Engine, clock: &dyn Clock, is_busy: impl Fn() -> bool) -> ! {
        let mut pace = Pace::new(self.table().kind);
        loop {
            let (sent, due) = (clock.now(), pace.not_before.max(self.table().next_due));
            if sent < due {
                clock.in_time(due, self.added.notified()).await;
                continue;
            }
            let most = if is_busy() { 0 } else { pace.size.min(engine.info().batch_max.max(1)) };
            let (keys, leaves) = self.table().take(sent, most);
            let mut answers = Some(Batch::new());
            if !leaves.is_empty() {
                answers = clock.in_time(sent + pace.timeout.delay(), engine.leave(&leaves)).await;
            }
            let confirmed = answers.map(|answers| self.table().settle(&keys, &answers));
            pace.record(leaves.len(), confirmed, sent, clock.now());
        }
    }
}
