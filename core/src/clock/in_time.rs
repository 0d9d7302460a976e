//! Awaits a future with a deadline on an injected clock.

use std::pin::Pin;
use std::task::{Context, Poll};

use pin_project_lite::pin_project;

use crate::clock::{Clock, Moment, Sleep};

pin_project! {
    /// A future with a deadline; see [`in_time`](trait.Clock.html#method.in_time).
    ///
    /// This is written by hand because an `async fn` would store the inner future three times, and so enlarge the future of
    /// every request.
    #[must_use = "a future does nothing unless it is polled"]
    pub struct InTime<'a, F> {
        #[pin]
        event: F,
        clock: &'a dyn Clock,
        until: Moment,
        timer: Option<Sleep>,
    }
}

impl dyn Clock {
    /// Returns the output of `event`, or `None` if `until` passes first. No timer is created if `event` is ready.
    ///
    /// # Cancel safety
    /// As cancel safe as `event`. Pass it by reference to keep awaiting it after the deadline.
    pub fn in_time<F: Future>(&self, until: Moment, event: F) -> InTime<'_, F> {
        InTime { event, clock: self, until, timer: None }
    }
}

impl<F: Future> Future for InTime<'_, F> {
    type Output = Option<F::Output>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(out) = this.event.poll(cx) {
            return Poll::Ready(Some(out));
        }
        if *this.until == Moment::NEVER {
            return Poll::Pending;
        }
        this.timer.get_or_insert_with(|| this.clock.sleep_until(*this.until)).as_mut().poll(cx).map(|()| None)
    }
}
