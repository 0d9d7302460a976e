//! The state that all requests of one engine share, and how a request takes and returns a connection.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};

use leasehold_core::Error;
use leasehold_core::kit::contended::Contended;
use leasehold_core::kit::sql_table::fast_paths::FastPaths;
use leasehold_core::sync::Unpoisoned;
use mysql_async::Error as Cause;
use tokio::sync::Notify;

use crate::connection::context::Context;
use crate::connection::pool::{Pool, Role, Session};
use crate::error;
use crate::queue::waiters::Waiters;

/// The maximum number of claims in one request, and roughly the maximum in one transaction. It is this low because a
/// contended claim costs the server a millisecond of CPU, and a batch must be answered within a waiter's TTL even on a busy
/// machine.
pub(crate) const BATCH_MAX: usize = 256;

/// The state of one table engine. The other files of this module add its methods.
pub(crate) struct Inner {
    pub(crate) context: Arc<Context>,
    pub(crate) pool: Pool,
    pub(crate) notifications: Arc<Notifications>,
    /// The maximum length of a lock name, in bytes.
    pub(crate) name_max: usize,
    pub(crate) fast_paths: FastPaths,
    /// Whether the fast path serves batches too, which only MariaDB's does.
    pub(crate) has_fast_batches: bool,
    /// Whether the server is a node of a cluster.
    pub(crate) is_clustered: bool,
    /// Whether the last response showed no other active client and no waiter in the database. If so, the fast path tries
    /// its cheapest statement first.
    pub(crate) alone: AtomicBool,
    /// Whether a waiter's request may take a shared row lock instead of an exclusive one. It is false in a cluster, where
    /// each transaction must write the row.
    pub(crate) uses_shared_locks: bool,
    /// Until when the server counts as [crowded](crate::queue::crowd), in the clock's nanoseconds.
    pub(crate) crowded_until: AtomicU64,
    /// Locks on which this engine's last claim had to wait or was refused.
    pub(crate) contended: Contended,
    /// Locks for which this engine's last claim was granted or queued by a procedure for queues, and not by the fast path.
    /// The fast path would probably fail to release such a claim.
    pub(crate) off_fast_path: Contended,
    /// The shortest TTL that this engine has been asked for, in milliseconds.
    pub(crate) shortest_ttl: AtomicU64,
}

/// What an engine shares with its polling task.
#[derive(Default)]
pub(crate) struct Notifications {
    waiters: Mutex<Waiters>,
    /// Wakes the polling task when the next poll has become due earlier than the task planned.
    pub(super) due_earlier: Notify,
    /// A mutex that is held during each poll and each batch, so that a poll cannot come between the round trips of one
    /// batch.
    pub(super) poll_gate: tokio::sync::Mutex<()>,
}

impl Notifications {
    pub(super) fn waiters(&self) -> MutexGuard<'_, Waiters> {
        self.waiters.lock().unpoisoned()
    }
}

/// Why a request has failed.
pub(crate) enum Failure {
    /// The wait for the first lock's row has timed out. Nothing was applied.
    RowLocked,
    /// The server has rolled the request back. It may succeed if it is repeated, or if it is split by lock.
    RolledBack(Cause),
    /// The request is not retried, and all of its items fail with this error.
    Final(Error),
}

impl Inner {
    /// Takes a connection for one request. Pass it to [`finish`](Self::finish) afterwards.
    pub(crate) async fn session(&self, role: Role) -> Result<Session, Failure> {
        self.pool.session(role).await.map_err(Failure::Final)
    }

    /// Classifies the result of a request, and returns the connection to the pool if it is still usable. The outer error of
    /// `result` is a timeout, and the inner one comes from the driver.
    pub(crate) fn finish<T>(
        &self,
        session: Session,
        result: Result<Result<T, Cause>, Error>,
    ) -> Result<T, Failure> {
        let address = &self.context.address;
        let result = result.map_err(Failure::Final)?;
        if !result.as_ref().is_err_and(|e| error::is_connection_broken(e) || error::is_dropped(e)) {
            session.put_back();
        }
        result.map_err(|cause| match cause {
            _ if error::is_statement_timeout(&cause) => Failure::RowLocked,
            _ if error::is_splittable(&cause) || error::is_dropped(&cause) => Failure::RolledBack(cause),
            _ => Failure::Final(error::request("request", address, cause)),
        })
    }

    /// Like [`finish`](Self::finish). Returns `None` if the request has failed, and its items must go the general way now.
    pub(super) fn finish_fast_path<T>(
        &self,
        session: Session,
        result: Result<Result<T, Cause>, Error>,
    ) -> Result<Option<T>, Error> {
        match self.finish(session, result) {
            Ok(value) => Ok(Some(value)),
            Err(Failure::RowLocked | Failure::RolledBack(_)) => Ok(None),
            Err(Failure::Final(error)) => match self.fast_paths.failed(error) {
                error if !error.is_transient() && error.outcome() == leasehold_core::Outcome::NotApplied => {
                    Ok(None)
                }
                error => Err(error),
            },
        }
    }
}
