//! Converts the server's results into the answers that callers receive. It also records which locks are contended and which
//! claims wait.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::engine::Refusal;
use leasehold_core::kit::sql_table::MISSING;
use leasehold_core::ledger::QUEUE_CLAIMS_MAX;
use leasehold_core::{Result, Standing};

use crate::queue::state::Inner;
use crate::queue::waiters::{Estimate, PAUSE_MAX};
use crate::wire::item::Item;
use crate::wire::procedures::{Reply, Status};

/// How often the first waiter polls behind another program's lock, whose release sends no notification.
const FOREIGN_LOCK_POLL: Duration = Duration::from_millis(250);

/// One entry for each item. `None` means that the item has not been applied, and needs another attempt.
pub(super) type Answers = Vec<Option<Result<Standing>>>;

impl Inner {
    /// Converts a reply of `leasehold_work` into answers. It also notifies those waiting claims of this engine that the
    /// transaction has granted.
    pub(super) fn answers(self: &Arc<Self>, items: &[Item<'_>], reply: Reply) -> Answers {
        let answers = items.iter().zip(reply.statuses).map(|(item, status)| self.answer(item, status));
        let answers = answers.collect();
        reply.successors.into_iter().for_each(|successor| self.notify(successor));
        answers
    }

    /// Converts the status that a procedure has reported for an item, and records it. Returns `None` if the item was
    /// skipped because its row was locked.
    pub(super) fn answer(self: &Arc<Self>, item: &Item<'_>, status: Status) -> Option<Result<Standing>> {
        let (name, id, ttl) = (item.name(), item.id(), item.ttl().unwrap_or_default());
        if item.claim().is_some() && matches!(status, Status::Held(_) | Status::Queued { .. }) {
            self.contended.set(name, matches!(status, Status::Queued { .. }) || self.is_waiting(id));
            self.off_fast_path.set(name, true);
        }
        Some(Ok(match status {
            Status::RowLocked => return None,
            Status::Held(token) => {
                self.record_held(id);
                Standing::Held { token, ttl }
            }
            Status::Queued { ahead, mut look_again, foreign } => {
                let ttl = ttl.min(WAITING_TTL_MAX);
                // Estimate the wait, which sets the pace of polling. That is possible only for a mutex, where `ahead`
                // counts one holder and otherwise waiters. `look_again` is the time until the first claim ahead expires.
                // That claim is usually the oldest, so the part of its TTL that has elapsed approximates how long it has
                // been queued.
                let is_mutex = item.claim().is_some_and(|claim| claim.capacity == 1);
                let estimate =
                    Estimate { turns: ahead.saturating_sub(1), wait: ttl.saturating_sub(look_again) };
                self.record_waiting(name, id, is_mutex.then_some(estimate));
                if foreign && ahead == 1 {
                    look_again = look_again.min(FOREIGN_LOCK_POLL);
                }
                if !self.context.config.listen {
                    look_again = look_again.min(PAUSE_MAX);
                }
                Standing::Queued { ahead, ttl, look_again }
            }
            Status::Gone | Status::Missing => {
                self.record_gone(name, id);
                // In a cluster, a missing claim is reported as gone, because this leave may have removed it in an earlier
                // attempt: a transaction that seems to be rolled back is repeated, although it may have committed.
                if matches!(status, Status::Missing) && !self.is_clustered { MISSING } else { Standing::Gone }
            }
            Status::Refused => {
                self.contended.set(name, true);
                if self.is_waiting(id) {
                    self.record_gone(name, id);
                }
                Standing::Refused(Refusal::Busy)
            }
            Status::Capacity(current) => Standing::Refused(Refusal::Capacity { current }),
            Status::Full => Standing::Refused(Refusal::QueueFull { max: QUEUE_CLAIMS_MAX as u32 }),
        }))
    }

    /// Returns the answer for an item that the fast path has applied. After a join or a try, it records that the lock is
    /// uncontended.
    pub(super) fn fast_answer(&self, item: &Item<'_>, standing: Standing) -> Result<Standing> {
        if item.claim().is_some() {
            self.contended.set(item.name(), false);
            self.off_fast_path.set(item.name(), false);
        }
        Ok(standing)
    }
}
