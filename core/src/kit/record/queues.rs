//! The registry of the locks that this client uses, by name.

use std::sync::{Arc, Mutex};

use hashbrown::HashMap;

use super::Store;
use super::queue::LockQueue;
use crate::sync::Unpoisoned;
use crate::{Moment, Name};

/// Unused queues are not removed while there are fewer queues than this.
const SWEEP_MIN: usize = 1024;

#[derive(Debug)]
pub(super) struct LockQueues<S: Store>(Mutex<Registry<S>>);

#[derive(Debug)]
struct Registry<S: Store> {
    by_name: HashMap<Name, Arc<LockQueue<S>>>,
    /// The number of queues at which the unused ones are removed next.
    sweep_at: usize,
}

impl<S: Store> LockQueues<S> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Registry { by_name: HashMap::new(), sweep_at: SWEEP_MIN }))
    }

    /// The queue of a lock, which is created if necessary.
    pub(super) fn of(&self, name: &Name, now: Moment) -> Arc<LockQueue<S>> {
        let mut registry = self.0.lock().unpoisoned();
        if let Some(queue) = registry.by_name.get(name.as_str()) {
            return queue.clone();
        }
        if registry.by_name.len() >= registry.sweep_at {
            registry.by_name.retain(|_, queue| Arc::strong_count(queue) > 1 || queue.is_observing(now));
            registry.sweep_at = SWEEP_MIN.max(registry.by_name.len() * 2);
        }
        let queue = Arc::new(LockQueue::new(name.clone()));
        registry.by_name.insert(name.clone(), queue.clone());
        queue
    }
}
