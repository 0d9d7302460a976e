//! One attempt of a client to connect in one process, and the core client that it yields.

use std::collections::HashSet;
use std::panic::AssertUnwindSafe;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::FutureExt;
use leasehold::{Client, Connect, Error, ErrorKind, Result};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::errors::panicked;
use crate::events::{self, Logger, WARNING};
use crate::lock;
use crate::process::Process;
use crate::runtime::within;

/// A caller with a shorter timeout still waits this long for the connection, so that its first call can succeed.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// How long a dropped connection tries to complete its releases.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// It is shared by its client, its calls and its holds, and shuts down with the last of them.
pub(crate) struct Connection {
    pub(crate) process: &'static Process,
    result: watch::Receiver<Option<Result<Client>>>,
    connecting: AbortHandle,
    warned: Mutex<HashSet<String>>,
}

impl Connection {
    /// Connects in a task of its own, which outlives a caller that gives up.
    pub(crate) fn open(process: &'static Process, connect: Connect) -> Self {
        let (report, result) = watch::channel(None);
        let connecting = process.runtime.spawn(async move {
            let connect = AssertUnwindSafe(connect.add_observer(Logger).into_future()).catch_unwind();
            let client = connect.await.unwrap_or_else(|_| Err(panicked()));
            client
                .iter()
                .flat_map(|client| &client.info().warnings)
                .for_each(|text| events::log(WARNING, text));
            report.send_replace(Some(client));
        });
        Self { process, result, connecting: connecting.abort_handle(), warned: Mutex::default() }
    }

    /// Whether it belongs to this process, and has not failed.
    pub(crate) fn is_usable(&self) -> bool {
        self.process.is_current() && !matches!(*self.result.borrow(), Some(Err(_)))
    }

    /// Waits for the client. `timeout` is the caller's wait for a lock; a try waits for the engine's answer.
    pub(crate) async fn client(&self, timeout: Option<Duration>) -> Result<Client> {
        let timeout =
            timeout.filter(|timeout| !timeout.is_zero()).map(|timeout| timeout.max(CONNECT_TIMEOUT_MIN));
        let connected = async { self.result.clone().wait_for(Option::is_some).await.ok()?.clone() };
        let Some(client) = within(timeout, connected).await else {
            let message = "the connection to the engine was not ready in time; it is still being made";
            return Err(Error::new(ErrorKind::Unavailable, "connect", message));
        };
        client.unwrap_or_else(|| Err(closed()))
    }

    /// Releases all locks, and refuses further requests.
    pub(crate) async fn shutdown(&self, timeout: Duration) -> Result<()> {
        self.connecting.abort();
        match self.client(None).await {
            Ok(client) => client.shutdown(timeout).await,
            Err(_) => Ok(()),
        }
    }

    /// Logs a warning, unless this connection has logged it before.
    pub(crate) fn warn_once(&self, warning: &str) {
        let mut warned = lock(&self.warned);
        if !warned.contains(warning) {
            warned.insert(warning.to_owned());
            events::log(WARNING, warning);
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.connecting.abort();
        if let Some(Ok(client)) = self.result.borrow().clone() {
            self.process.spawn_cleanup(async move { client.shutdown(SHUTDOWN_TIMEOUT).await });
        }
    }
}

pub(crate) fn closed() -> Error {
    Error::new(ErrorKind::Closed, "connect", "the client has been closed; connect again")
}
