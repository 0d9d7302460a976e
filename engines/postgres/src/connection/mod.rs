//! Opens, checks and pools the connections to the server. This file has [`Connection`], which is one logged-in socket.
//!
//! The steps of opening a connection, in order:
//! - [`primary`] finds the writable primary among the configured servers, and [`look_alike`] refuses other products.
//! - [`login`] logs in to one server, with or without TLS. [`transport`] is the socket under the driver.
//! - [`external_pooler`] detects a transaction pooler, such as PgBouncer, between this client and the server.
//! - [`session`] sets the connection up for the table engine, and [`pool`] keeps that engine's sessions.
//! - [`checks`] examines the server's durability and setup, both when an engine opens and for `doctor`.
//!
//! Once it is open:
//! - [`context`] is the state that all connections of an engine share. It delivers grants to waiting claims, after [`grants`]
//!   has checked them.
//! - [`stall`] finds out why a request gets no reply.

pub(crate) mod checks;
mod context;
pub(crate) mod external_pooler;
mod grants;
mod login;
mod look_alike;
pub(crate) mod pool;
pub(crate) mod primary;
mod session;
mod stall;
mod transport;

use std::future::poll_fn;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use leasehold_core::Error;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio_postgres::{AsyncMessage, Client};

pub(crate) use self::context::Context;
use self::login::Driver;
pub(crate) use self::session::Session;
use crate::config::Endpoint;
use crate::error;
use crate::wire::reply::parse_id_token;

/// Waits until the channel's sender has been dropped.
pub(crate) async fn closed(mut sender: watch::Receiver<()>) {
    while sender.changed().await.is_ok() {}
}

/// A connection to the server. Dropping it closes the socket.
pub(crate) struct Connection {
    pub(crate) client: Client,
    pub(crate) endpoint: Endpoint,
    /// The id of the server process that answered the connection's first query.
    pub(crate) pid: i64,
    /// Whether its [`transport`] sends one request at a time.
    is_serial: Arc<AtomicBool>,
    /// Why the connection ended. It is kept here because the driver reports the reason only once, and tells later requests
    /// only that the connection is closed.
    reason: Arc<OnceLock<String>>,
    /// This channel closes when the connection ends.
    closed: watch::Receiver<()>,
    task: AbortHandle,
}

impl Connection {
    /// Drives the socket in a task, which also delivers notifications.
    pub(crate) fn spawn(
        context: &Arc<Context>,
        endpoint: Endpoint,
        client: Client,
        mut socket: Driver,
        is_serial: Arc<AtomicBool>,
    ) -> Self {
        let (alive, closed) = watch::channel(());
        let reason = Arc::new(OnceLock::new());
        let (weak, ended) = (Arc::downgrade(context), Arc::clone(&reason));
        let task = context.runtime.spawn(async move {
            let _alive = alive;
            while let Some(message) = poll_fn(|cx| socket.poll_message(cx)).await {
                match message {
                    Ok(AsyncMessage::Notification(note)) => {
                        if let (Some((id, token)), Some(context)) =
                            (parse_id_token(note.payload()), weak.upgrade())
                        {
                            context.notify_grant(id, token);
                        }
                    }
                    // The commit has not reached the synchronous standby, so a failover may undo it. This warning arrives
                    // before the end of the reply, so closing the connection now makes the request fail with an unknown
                    // outcome.
                    Ok(AsyncMessage::Notice(notice)) if error::is_local_commit(&notice) => {
                        ended.get_or_init(|| error::LOCAL_COMMIT.to_owned());
                        break;
                    }
                    Ok(_) => {}
                    Err(e) => {
                        error::remember_end(&ended, &e);
                        break;
                    }
                }
            }
            // Drop the socket before `_alive`, so that a task that `closed` wakes already finds the client closed.
            drop(socket);
        });
        Self { client, endpoint, pid: 0, is_serial, reason, closed, task: task.abort_handle() }
    }

    /// Converts the error of a request on this connection, adding why the connection ended if it has.
    pub(crate) fn error(
        &self,
        operation: &'static str,
        address: &str,
        cause: tokio_postgres::Error,
    ) -> Error {
        error::remember_end(&self.reason, &cause);
        let reason = self.reason.get().filter(|_| cause.as_db_error().is_none());
        let error = error::request(operation, address, cause);
        match reason {
            Some(reason) => error.with("reason", reason),
            None => error,
        }
    }

    /// Why the connection ended, if a reason has been recorded.
    pub(crate) fn end_reason(&self) -> Option<&str> {
        self.reason.get().map(String::as_str)
    }

    /// Records why this client ends the connection, for the errors of its other requests.
    pub(crate) fn set_end_reason(&self, reason: String) {
        self.reason.get_or_init(|| reason);
    }

    /// Returns once the connection is lost.
    pub(crate) fn lost(&self) -> impl Future<Output = ()> + use<> {
        closed(self.closed.clone())
    }

    /// Closes the connection at once. A connection whose server has stopped responding would never close by itself.
    pub(crate) fn end(&self) {
        self.task.abort();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.end();
    }
}
