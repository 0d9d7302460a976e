//! Threads for blocking work.
//!
//! `tokio::task::spawn_blocking` and `std::thread::spawn` panic when the process may start no more threads, and so do their users,
//! such as `tokio::fs` and `tokio::net` with a host name. Use this module and [`resolve`](super::failover::resolve) instead.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc;
use std::thread::JoinHandle;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

pub use crate::util::thread::{not_started, spawn};

/// A thread that runs closures in order, in the context of the runtime that started it. It ends once it has been dropped and has
/// run them all.
#[derive(Debug)]
pub struct Worker(mpsc::Sender<Box<dyn FnOnce() + Send>>);

impl Worker {
    /// Starts the thread.
    ///
    /// # Errors
    /// As [`spawn`].
    pub fn start() -> io::Result<Self> {
        let (sender, jobs) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
        let runtime = Handle::try_current().ok();
        let _detached: JoinHandle<()> = spawn("leasehold-work", move || {
            let _context = runtime.as_ref().map(Handle::enter);
            jobs.into_iter().for_each(|job| job());
        })?;
        Ok(Self(sender))
    }

    /// Queues `work` immediately, before the first poll. The future returns its result, or resumes its panic.
    ///
    /// # Cancel safety
    /// The work runs even if the future is dropped.
    pub fn run<T, F>(&self, work: F) -> impl Future<Output = T> + Send + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (sender, result) = oneshot::channel();
        drop(self.0.send(Box::new(move || drop(sender.send(catch_unwind(AssertUnwindSafe(work)))))));
        async move {
            result.await.expect("the thread runs every job").unwrap_or_else(|panic| resume_unwind(panic))
        }
    }
}

/// Runs `work` on a new thread.
///
/// # Errors
/// As [`spawn`].
///
/// # Cancel safety
/// Once started, the work runs even if the future is dropped.
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let result = Worker::start()?.run(work);
    Ok(result.await)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_panic_reaches_its_caller_and_the_worker_goes_on() {
        let worker = Worker::start().unwrap();
        let (first, second) =
            (worker.run(|| panic!("a defect")), worker.run(|| Handle::try_current().is_ok()));
        drop(worker);
        let panic = AssertUnwindSafe(first).catch_unwind().await.unwrap_err();
        assert_eq!(panic.downcast_ref(), Some(&"a defect"));
        assert!(second.await);
    }
}
