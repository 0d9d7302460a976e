//! The state that all requests of one engine share, and how a request takes and returns a connection.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use leasehold_core::Error;
use leasehold_core::kit::contended::Contended;
use mysql_async::Error as Cause;
use tokio::sync::Notify;

use crate::connection::context::Context;
use crate::connection::pool::{Lane, Pool, Session};
use crate::error;
use crate::queue::waiters::Waiters;

pub(crate) struct Inner {
    pub(crate) context: Arc<Context>,
    pub(crate) pool: Pool,
    pub(crate) notifications: Arc<Notifications>,
    /// How many bytes a name may have.
    pub(crate) name_max: usize,
    /// Whether tokens come from a sequence, which a single statement can draw from. Not in a cluster, where that statement
    /// would return its rows before the commit is certified.
    pub(crate) sequences: bool,
    /// Whether the server is a node of a cluster.
    pub(crate) clustered: bool,
    /// Whether the last response showed no other active client and no waiter in the database.
    pub(crate) alone: AtomicBool,
    /// Whether waiters' requests take a shared row lock. Not in a cluster, where each transaction writes the row.
    pub(crate) shares_rows: bool,
    /// Locks on which this engine's last claim had to wait or was refused.
    pub(crate) contended: Contended,
    /// Locks whose last claim of this engine was stored in `leasehold_claim`, so that the fast path cannot release it.
    pub(crate) in_claim_table: Contended,
    /// The shortest TTL that this engine has been asked for, in milliseconds.
    pub(crate) shortest_ttl: AtomicU64,
}

/// What an engine shares with its polling task.
#[derive(Default)]
pub(crate) struct Notifications {
    waiters: Mutex<Waiters>,
    /// A poll has become due earlier.
    pub(super) earlier: Notify,
    /// Held during a poll or a batch, so that no poll comes between the round trips of one batch.
    pub(super) turn: tokio::sync::Mutex<()>,
}

impl Notifications {
    pub(super) fn waiters(&self) -> MutexGuard<'_, Waiters> {
        self.waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why a request has failed.
pub(crate) enum Failure {
    /// The wait for the first lock's row has timed out. Nothing was applied.
    RowLocked,
    /// The server has rolled the request back. It may succeed if it is repeated, or if it is split by lock.
    RolledBack(Cause),
    /// The error for all of its items.
    Final(Error),
}

impl Inner {
    /// A connection for one request, which [`finish`](Self::finish) takes back.
    pub(crate) async fn session(&self, lane: Lane) -> Result<Session, Failure> {
        self.pool.session(lane).await.map_err(Failure::Final)
    }

    /// Classifies the result of a request, whose outer error is a timeout. Keeps the connection if it is still usable.
    pub(crate) fn finish<T>(
        &self,
        session: Session,
        result: Result<Result<T, Cause>, Error>,
    ) -> Result<T, Failure> {
        let address = &self.context.address;
        let result = result.map_err(Failure::Final)?;
        if !result.as_ref().is_err_and(|e| error::is_of_the_connection(e) || error::is_dropped(e)) {
            session.keep();
        }
        result.map_err(|cause| match cause {
            _ if error::is_statement_timeout(&cause) => Failure::RowLocked,
            _ if error::is_of_one(&cause) || error::is_dropped(&cause) => Failure::RolledBack(cause),
            _ => Failure::Final(error::request("request", address, cause)),
        })
    }
}
