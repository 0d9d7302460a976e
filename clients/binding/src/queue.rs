//! The queue through which tasks send events to the host language.

use std::mem::take;
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use leasehold_core::sync::Unpoisoned;

pub(crate) type Wake = Box<dyn Fn() + Send + Sync>;

/// Events that the host language drains: in a thread that blocks, or after a callback has woken its event loop.
pub struct Queue<T> {
    /// `None` once it is closed.
    events: Mutex<Option<Vec<T>>>,
    /// The mutex ensures that the callback is never called after `close`. It is separate from the mutex of `events`, which
    /// the woken thread needs at once.
    wake: Mutex<Option<Wake>>,
    changed: Condvar,
}

impl<T> Queue<T> {
    /// `wake` is called from any thread when the queue stops being empty, instead of waking a thread in [`drain`](Self::drain).
    /// It must neither block nor use the queue.
    pub fn new(wake: Option<Wake>) -> Self {
        Self { events: Mutex::new(Some(Vec::new())), wake: Mutex::new(wake), changed: Condvar::new() }
    }

    /// Adds an event without waiting.
    pub fn push(&self, event: T) {
        let mut open = self.events.lock().unpoisoned();
        let Some(events) = &mut *open else { return };
        events.push(event);
        if events.len() == 1 {
            drop(open);
            match &*self.wake.lock().unpoisoned() {
                Some(wake) => wake(),
                None => self.changed.notify_one(),
            }
        }
    }

    /// Takes all events, and waits up to `timeout` for the first. Returns `None` once the queue is closed.
    pub fn drain(&self, timeout: Duration) -> Option<Vec<T>> {
        let is_idle =
            |events: &mut Option<Vec<T>>| !timeout.is_zero() && events.as_ref().is_some_and(Vec::is_empty);
        let waited = self.changed.wait_timeout_while(self.events.lock().unpoisoned(), timeout, is_idle);
        waited.unpoisoned().0.as_mut().map(take)
    }

    pub(crate) fn close(&self) {
        let _events = self.events.lock().unpoisoned().take();
        let _wake = self.wake.lock().unpoisoned().take();
        self.changed.notify_all();
    }
}
