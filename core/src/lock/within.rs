//! The error for a busy lock, and the `run_within` and `run_detached` methods. ADR 78 gives the reasons.

use std::fmt::Display;
use std::panic::resume_unwind;
use std::time::Duration;

use super::{WorkGuard, release_after_work};
use crate::error::{Error, ErrorKind, Outcome};

/// Turns the error for a busy lock into `None`.
///
/// ```
/// # use leasehold_core::{IfFree, Mutex, Result};
/// # async fn example(mutex: Mutex) -> Result<()> {
/// if let Some(guard) = mutex.try_lock().await.if_free()? {
///     guard.release().await?;
/// }
/// # Ok(()) }
/// ```
pub trait IfFree<G> {
    /// Returns the guard, or `None` if the error is [`Busy`](ErrorKind::Busy).
    ///
    /// # Errors
    /// Any other error.
    fn if_free(self) -> Result<Option<G>, Error>;
}

impl<G> IfFree<G> for Result<G, Error> {
    fn if_free(self) -> Result<Option<G>, Error> {
        match self {
            Err(error) if error.kind() == ErrorKind::Busy => Ok(None),
            other => other.map(Some),
        }
    }
}

/// Defines two methods on top of a lock's `$within` method.
macro_rules! within {
    ($within:ident: $run:ident, $detached:ident($($argument:ident: $type:ty),+)) => {
        /// Waits at most `span` for the lock, runs `work` and releases the lock. The work has no time limit, and is cancelled
        /// (dropped) as soon as the lock is lost.
        ///
        /// # Errors
        #[doc = concat!("The work's own, those of [`", stringify!($within), "`](Self::", stringify!($within), "), and")]
        /// [`Lost`](crate::ErrorKind::Lost). The [outcome](crate::Error::outcome) of a loss is `Unknown` if the work was cancelled,
        /// and `Applied` if it had returned `Ok`.
        ///
        /// # Cancel safety
        /// Dropping the future cancels the work and releases the lock, although a request that the work has sent may still take effect.
        #[doc = concat!("In a request handler, use [`", stringify!($detached), "`](Self::", stringify!($detached), ").")]
        pub async fn $run<T, E, Fut>(&self, span: Duration, work: impl FnOnce($($type),+) -> Fut) -> Result<T, E>
        where
            Fut: Future<Output = Result<T, E>>,
            E: From<crate::Error>,
        {
            let guard = self.$within(span).await?;
            #[allow(unused_parens, reason = "only a pool has two arguments")]
            let ($($argument),+) = super::WorkGuard::begin(&guard)?;
            super::within::run(work($($argument),+), guard).await
        }

        #[doc = concat!("Like [`", stringify!($run), "`](Self::", stringify!($run), "), but the work runs in a task of the current tokio")]
        /// runtime, which keeps the lock until the work has ended. A loss still cancels the work, and its panic reaches the caller.
        ///
        /// # Errors
        /// As that method, and [`Closed`](crate::ErrorKind::Closed) if the runtime ends first.
        ///
        /// # Cancel safety
        /// Dropping the future during the wait withdraws the claim. After that, the work continues and its result is discarded.
        /// [`shutdown_when_idle`](crate::Client::shutdown_when_idle) waits for it.
        pub async fn $detached<T, E, Fut>(&self, span: Duration, work: impl FnOnce($($type),+) -> Fut) -> Result<T, E>
        where
            Fut: Future<Output = Result<T, E>> + Send + 'static,
            T: Send + 'static,
            E: From<crate::Error> + Send + 'static,
        {
            let guard = self.$within(span).await?;
            #[allow(unused_parens, reason = "only a pool has two arguments")]
            let ($($argument),+) = super::WorkGuard::begin(&guard)?;
            super::within::detach(super::within::run(work($($argument),+), guard)).await?
        }
    };
}
pub(super) use within;

pub(super) fn busy(name: impl Display, span: Duration) -> Error {
    let message = if span.is_zero() {
        "the lock is busy; retry later, or wait for it".into()
    } else {
        format!("the lock is still busy after {span:?}; retry later, or wait longer")
    };
    Error::new(ErrorKind::Busy, "lock", message).with("lock", name)
}

/// Runs fallible work under a guard. The work is dropped before the lock is released.
pub(super) async fn run<T, E: From<Error>>(
    work: impl Future<Output = Result<T, E>>,
    guard: impl WorkGuard,
) -> Result<T, E> {
    let output = tokio::select! {
        biased;
        lost = guard.wait_for_loss() => return Err(lost.with("work", "cancelled").into()),
        output = work => output,
    };
    let released = release_after_work(guard).await;
    let output = output?;
    released.map_err(|lost| lost.with_outcome(Outcome::Applied).with("work", "finished"))?;
    Ok(output)
}

pub(super) async fn detach<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, Error> {
    let closed = || Error::new(ErrorKind::Closed, "run", "detached work needs a tokio runtime until it ends");
    let task = tokio::runtime::Handle::try_current().map_err(|_| closed())?.spawn(work);
    task.await.map_err(|error| match error.try_into_panic() {
        Ok(panic) => resume_unwind(panic),
        Err(_) => closed().with_outcome(Outcome::Unknown),
    })
}
