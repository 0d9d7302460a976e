//! Runs inspection, checks, and requests for the setting and job records, each on a separate connection.

use std::sync::Arc;

use leasehold_core::Result;
use leasehold_core::kit::Work;
use leasehold_core::kit::thread::{self, Worker};

use crate::instance::Inner;
use crate::store::{Context, Store};

pub(crate) struct Aside {
    pub(crate) inner: Arc<Inner>,
    /// In service mode, the one thread for reads. With a thread for each read, remote readers could take all cores, and
    /// the allocator would keep the memory of a large queue for each thread.
    pub(crate) reader: Option<Worker>,
}

impl Aside {
    /// Runs `work` on a new thread.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store, &Context) -> Result<T> + Send + 'static,
    ) -> Work<Result<T>> {
        let inner = self.inner.clone();
        Box::pin(async move {
            let done = thread::run(move || inner.on_new_connection(work)).await;
            done.map_err(|cause| thread::not_started("request", cause))?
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
