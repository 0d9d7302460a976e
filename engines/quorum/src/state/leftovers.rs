//! The work that callers leave to the cleanup task, such as requests that were still in flight when their round was
//! decided.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use leasehold_core::engine::{Left, Refusal, Standing};
use leasehold_core::kit::forward::Orphan;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Batch, ClaimId, ClaimRef, Leave, Moment, Reply, Result};
use tokio::sync::Notify;

/// Work on one node that no caller waits for.
#[derive(Debug)]
pub(crate) struct Leftover {
    pub(crate) node: usize,
    /// When to abandon the work, usually because the claim has expired.
    pub(crate) until: Moment,
    pub(crate) work: Work,
}

/// What the cleanup task has to finish on a node.
#[derive(Debug)]
pub(crate) enum Work {
    /// A `join` in flight. If the claim is released or withdrawn meanwhile, the `leave` may reach the node first, so it
    /// is sent again after this `join` is answered.
    Join { key: ClaimRef, generation: u16, reply: Reply<Standing> },
    /// A claim that this node has queued, and that a majority may have granted. The node keeps it only for a waiter's
    /// TTL, which may end before the holder's next renewal, so it is polled until the node grants it.
    Queued { key: ClaimRef, generation: u16 },
    /// A try that this node has refused, and that a majority may have granted. If the claim is held, it joins this node
    /// too, so that it tolerates as many node failures as a claim acquired by `join`.
    Refused { key: ClaimRef, generation: u16 },
    /// A renewal in flight, and the claims that a majority has confirmed. The reply must still be polled, because the
    /// node's engine may have to resend the request, as Redis does after `NOSCRIPT`.
    Refresh { confirmed: Batch<Option<ClaimId>>, reply: Reply<Standing> },
    /// An unconfirmed `leave`. `reply` is `None` if the request has failed.
    Leave { leaves: Batch<Leave>, reply: Option<Reply<Left>> },
}

impl Work {
    /// What remains to be done at a node after this answer, if the claim is held by a majority.
    pub(crate) fn after(answer: &Result<Standing>, key: &ClaimRef, generation: u16) -> Option<Self> {
        match answer {
            Ok(Standing::Queued { .. }) => Some(Self::Queued { key: key.clone(), generation }),
            Ok(Standing::Refused(Refusal::Busy)) => Some(Self::Refused { key: key.clone(), generation }),
            _ => None,
        }
    }
}

/// The requests that the cleanup task has not checked yet.
#[derive(Debug, Default)]
pub(crate) struct Leftovers {
    inner: Mutex<Inner>,
    pub(crate) wake: Notify,
    late_joins: Mutex<LateJoins>,
    pub(crate) has_late_joins: Notify,
}

/// The joins that may still arrive, by claim, node and generation, for as long as the claim is wanted there.
type LateJoins = BTreeMap<(ClaimId, usize, u16), Orphan>;

#[derive(Debug, Default)]
struct Inner {
    pending: Vec<Leftover>,
    closed: bool,
}

impl Leftovers {
    pub(crate) fn extend(&self, left: impl IntoIterator<Item = Leftover>) {
        let mut left = left.into_iter().peekable();
        if left.peek().is_none() {
            return;
        }
        let mut inner = self.lock();
        let first = inner.pending.is_empty();
        inner.pending.extend(left);
        drop(inner);
        if first {
            self.wake.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unpoisoned()
    }

    pub(crate) fn late_joins(&self) -> MutexGuard<'_, LateJoins> {
        self.late_joins.lock().unpoisoned()
    }

    /// Tells the cleanup task that the quorum has been dropped.
    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.wake.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    pub(crate) fn take(&self) -> Vec<Leftover> {
        std::mem::take(&mut self.lock().pending)
    }
}
