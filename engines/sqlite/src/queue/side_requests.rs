//! Runs `inspect`, `examine`, and requests for the setting and job records. Each gets its own database connection.

use std::sync::Arc;

use leasehold_core::Result;
use leasehold_core::kit::Work;
use leasehold_core::kit::thread::{self, Worker};
use tokio::sync::Semaphore;

use crate::connection::context::Context;
use crate::connection::store::Store;
use crate::queue::instance::Inner;

/// The most connections that [`SideRequests::run`] has open at once. Each uses up to six file descriptors, and a
/// process is often limited to 1,024.
const CONNECTIONS_MAX: usize = 16;

pub(crate) struct SideRequests {
    pub(crate) inner: Arc<Inner>,
    /// The thread that runs every [`read`](Self::read) in service mode; `None` otherwise. If each read had its own
    /// thread, remote clients could occupy all cores, and the allocator would keep the memory of a large queue
    /// allocated for each of those threads.
    reader: Option<Worker>,
    connections: Arc<Semaphore>,
}

impl SideRequests {
    pub(crate) fn new(inner: Arc<Inner>, reader: Option<Worker>) -> Self {
        Self { inner, reader, connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)) }
    }

    /// Runs `work` on a new thread.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store, &Context) -> Result<T> + Send + 'static,
    ) -> Work<Result<T>> {
        let (inner, connections) = (self.inner.clone(), self.connections.clone());
        Box::pin(async move {
            let permit = connections.acquire_owned().await;
            let done = thread::run(move || {
                let _permit = permit;
                inner.on_new_connection(work)
            });
            done.await.map_err(|cause| thread::not_started("request", cause))?
        })
    }

    /// Runs `work`, which only reads, on the thread for reads if there is one.
    pub(crate) fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store, &Context) -> Result<T> + Send + 'static,
    ) -> Work<Result<T>> {
        let Some(reader) = &self.reader else { return self.run(work) };
        let inner = self.inner.clone();
        Box::pin(reader.run(move || inner.on_new_connection(work)))
    }
}
