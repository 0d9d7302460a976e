//! Joins, renews and leaves the table engine's queues, and wakes their waiters. This file has [`Inner`], the engine's shared state.
//!
//! - [`batch`] sends joins, tries, renewals and leaves, and applies the replies.
//! - [`notify`] notifies the claims that a request has granted the lock to.
//! - [`waiters`] tracks this engine's waiting claims, and plans when to listen and when to poll. [`watcher`] is the task that
//!   follows that plan.
//! - [`failover`] reconnects while there are claims, and starts the pause.
//! - [`sweep`] deletes rows that expired long ago.

pub(crate) mod batch;
mod failover;
mod notify;
mod sweep;
pub(crate) mod waiters;
pub(crate) mod watcher;

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};

use leasehold_core::kit::sql_table::fast_paths::FastPaths;
use leasehold_core::sync::Unpoisoned;
use tokio::sync::{mpsc, watch};

use self::waiters::Waiters;
use crate::connection::Context;
use crate::connection::pool::Pool;

/// The state that the table engine shares with its background tasks and its requests in flight.
pub(crate) struct Inner {
    pub(crate) context: Arc<Context>,
    pub(crate) pool: Pool,
    /// Whether the connections go through a transaction pooler.
    pub(crate) pooled: bool,
    /// Whether this engine can use `LISTEN` to learn of grants.
    pub(crate) can_listen: bool,
    pub(crate) waiters: Mutex<Waiters>,
    pub(crate) watcher: mpsc::Sender<()>,
    /// Whether the latest listing was slow enough to delay other requests on its connection.
    pub(crate) listing_is_slow: AtomicBool,
    pub(crate) fast_paths: FastPaths,
    /// When the server last answered that a request must be retried, in nanoseconds.
    pub(crate) skipped_at: AtomicU64,
    /// This channel closes when the most recently started `NOTIFY` and all earlier ones have ended.
    pub(crate) last_notify: Mutex<watch::Receiver<()>>,
}

impl Inner {
    pub(crate) fn waiters(&self) -> MutexGuard<'_, Waiters> {
        self.waiters.lock().unpoisoned()
    }

    /// Tells the task that listens and polls that it may have new work.
    pub(crate) fn wake_watcher(&self) {
        // If the channel is full, a wakeup is already pending.
        let _ = self.watcher.try_send(());
    }
}
