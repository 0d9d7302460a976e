//! A future that finishes in a background task if its caller drops it.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::runtime::Handle;

use crate::util::Work;

/// A future that is spawned if it is dropped unfinished; see [`detach_on_drop`].
pub struct DetachOnDrop<T: Send + 'static> {
    work: Option<Work<T>>,
    runtime: Handle,
}

/// Wraps `work` so that it always runs to completion. The caller polls it, and a task is spawned only if it is dropped
/// unfinished.
///
/// # Cancel safety
/// If the future is dropped unfinished, `work` continues in a background task.
pub fn detach_on_drop<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> DetachOnDrop<T> {
    DetachOnDrop { work: Some(Box::pin(work)), runtime: runtime.clone() }
}

impl<T: Send + 'static> Future for DetachOnDrop<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let work = self.work.as_mut().expect("polled after its answer");
        let polled = work.as_mut().poll(cx);
        if polled.is_ready() {
            self.work = None;
        }
        polled
    }
}

impl<T: Send + 'static> Drop for DetachOnDrop<T> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            self.runtime.spawn(work);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_dropped_future_finishes_in_the_background() {
        let ((go, gone), (tell, told)) = (oneshot::channel::<()>(), oneshot::channel::<()>());
        let mut work = detach_on_drop(&Handle::current(), async move {
            gone.await.unwrap();
            tell.send(()).unwrap();
        });
        assert!((&mut work).now_or_never().is_none(), "it is under way");
        drop(work);
        go.send(()).unwrap();
        told.await.unwrap();
    }
}
