//! A waker that wakes a task once enough of its replies are ready, and records which ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::task::{Wake, Waker};

use futures_util::task::AtomicWaker;

/// Gives each pending reply its own waker, and wakes the task only when enough of those have fired for a decision to be
/// possible. Waking the task and polling all replies on each arrival would be a large part of a round's cost.
#[derive(Debug, Default)]
pub(crate) struct ThresholdWaker {
    woken: AtomicU64,
    enough: AtomicU32,
    waiter: AtomicWaker,
}

struct ReplyWaker {
    threshold: Arc<ThresholdWaker>,
    bit: u64,
}

impl Wake for ReplyWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let before = self.threshold.woken.fetch_or(self.bit, Ordering::SeqCst);
        if before & self.bit == 0 && self.threshold.is_reached(before | self.bit) {
            self.threshold.waiter.wake();
        }
    }
}

impl ThresholdWaker {
    /// The waker of reply number `nth`.
    pub(crate) fn reply_waker(self: &Arc<Self>, nth: usize) -> Waker {
        Waker::from(Arc::new(ReplyWaker { threshold: Arc::clone(self), bit: 1 << nth }))
    }

    /// Sets the task to wake.
    pub(crate) fn register(&self, waiter: &Waker) {
        self.waiter.register(waiter);
    }

    /// The replies whose wakers have fired since the last call, one bit each.
    pub(crate) fn take(&self) -> u64 {
        self.woken.swap(0, Ordering::SeqCst)
    }

    /// Sets the threshold. Returns `true` if it is already reached.
    pub(crate) fn wake_at(&self, enough: usize) -> bool {
        self.enough.store(u32::try_from(enough).unwrap_or(u32::MAX), Ordering::SeqCst);
        self.is_reached(self.woken.load(Ordering::SeqCst))
    }

    fn is_reached(&self, woken: u64) -> bool {
        woken.count_ones() >= self.enough.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn wakes_once_when_the_threshold_is_reached() {
        let (threshold, woken) = (Arc::new(ThresholdWaker::default()), Arc::new(Woken::default()));
        let reply_wakers: Vec<Waker> = (0..5).map(|nth| threshold.reply_waker(nth)).collect();
        let wakeups = || woken.0.load(Ordering::SeqCst);
        threshold.register(&Waker::from(Arc::clone(&woken)));
        assert!(!threshold.wake_at(3));
        reply_wakers[0].wake_by_ref();
        reply_wakers[0].wake_by_ref();
        reply_wakers[4].wake_by_ref();
        assert_eq!(wakeups(), 0, "one waker fired twice");
        reply_wakers[2].wake_by_ref();
        assert_eq!(wakeups(), 1);
        assert_eq!(threshold.take(), 0b10101);
        assert!(!threshold.wake_at(1));
        reply_wakers[1].wake_by_ref();
        assert!(threshold.wake_at(1), "it fired before a task was registered again");
    }
}
