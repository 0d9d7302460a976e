//! The queue through which tasks reach the language.

use std::mem::take;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::lock;

pub(crate) type Wake = Box<dyn Fn() + Send + Sync>;

/// Events that the language drains: in a thread that blocks, or after a callback has woken its event loop.
pub struct Queue<T> {
    /// `None` once it is closed.
    open: Mutex<Option<Open<T>>>,
    changed: Condvar,
}

struct Open<T> {
    events: Vec<T>,
    wake: Option<Wake>,
}

impl<T> Queue<T> {
    /// `wake` is called from any thread when the queue stops being empty. It must neither block nor use the queue.
    pub fn new(wake: Option<Wake>) -> Self {
        Self { open: Mutex::new(Some(Open { events: Vec::new(), wake })), changed: Condvar::new() }
    }

    /// Adds an event without waiting.
    pub fn push(&self, event: T) {
        let mut open = lock(&self.open);
        let Some(Open { events, wake }) = &mut *open else { return };
        events.push(event);
        if events.len() == 1 {
            // Under the mutex, so that no call follows `close`.
            wake.iter().for_each(|wake| wake());
            drop(open);
            self.changed.notify_one();
        }
    }

    /// Takes all events, and waits up to `timeout` for the first. Returns `None` once the queue is closed.
    pub fn drain(&self, timeout: Duration) -> Option<Vec<T>> {
        let is_idle = |open: &mut Option<Open<T>>| {
            !timeout.is_zero() && open.as_ref().is_some_and(|open| open.events.is_empty())
        };
        let waited = self.changed.wait_timeout_while(lock(&self.open), timeout, is_idle);
        waited.unwrap_or_else(PoisonError::into_inner).0.as_mut().map(|open| take(&mut open.events))
    }

    pub(crate) fn close(&self) {
        let _open = lock(&self.open).take();
        self.changed.notify_all();
    }
}
