//! What all checks of one run share: the time limit, and the clients that must be shut down at the end.

use std::cell::RefCell;
use std::time::Duration;

use leasehold::{Client, Env, Error, ErrorKind, Result};

use crate::output::span;

/// One run of the doctor.
#[derive(Debug)]
pub(super) struct Checkup {
    pub(super) env: Env,
    timeout: Duration,
    clients: RefCell<Vec<Client>>,
}

impl Checkup {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { env: Env::system(), timeout, clients: RefCell::default() }
    }

    /// Runs one step within the time limit.
    pub(super) async fn step<T>(&self, step: impl Future<Output = Result<T>>) -> Result<T> {
        self.env.clock.in_time(self.env.now() + self.timeout, step).await.unwrap_or_else(|| {
            let message = format!("no result within the `--timeout` of {}", span(self.timeout));
            Err(Error::new(ErrorKind::Unavailable, "doctor", message))
        })
    }

    /// Remembers a client for [`into_clients`](Self::into_clients).
    pub(super) fn keep(&self, client: Client) -> Client {
        self.clients.borrow_mut().push(client.clone());
        client
    }

    pub(super) fn into_clients(self) -> Vec<Client> {
        self.clients.into_inner()
    }
}
