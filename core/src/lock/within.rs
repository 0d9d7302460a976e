//! The `*_within` and `*_detached` methods: waits with a timeout that report a busy lock as an error, and run work under the
//! lock. ADR 78 gives the reasons.

use std::fmt::Display;
use std::panic::resume_unwind;
use std::time::Duration;

use super::{WorkGuard, release_after_work};
use crate::error::{Error, ErrorKind, Outcome};

/// Defines three methods on top of a lock's `$timeout` method. The lock must have a method `name`, for the error message.
macro_rules! within {
    ($timeout:ident -> $guard:ty: $within:ident, $run:ident, $detached:ident($($argument:ident: $type:ty),+)) => {
        #[doc = concat!("Like [`", stringify!($timeout), "`](Self::", stringify!($timeout), "), but a busy lock is an error, so `?`")]
        /// never continues without the lock. With `Duration::ZERO` it is a try.
        ///
        /// # Errors
        /// [`Busy`](crate::ErrorKind::Busy) if the lock is still taken after `span`, and the errors of that method.
        ///
        /// # Cancel safety
        /// Dropping the future withdraws the claim, which loses its position in the queue.
        pub async fn $within(&self, span: Duration) -> Result<$guard> {
            self.$timeout(span).await?.ok_or_else(|| super::within::busy(self.name(), span))
        }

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
    let message = format!("the lock is still busy after {span:?}; retry later, or wait longer");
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
