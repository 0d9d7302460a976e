//! Follows a record through the store's watch, with one stream for all of a client's waiters on the lock.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::sync::oneshot;

use super::engine::{Context, Shared};
use super::queue::LockQueue;
use super::{Store, Versioned};
use crate::kit::Work;
use crate::kit::backoff::Backoff;
use crate::kit::retry::jitter;
use crate::sync::Unpoisoned;

/// The longest pause before a watch is opened again. Waiters poll during it.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// Keeps the watch open until its last clone is dropped.
pub(super) type Subscription = Arc<oneshot::Sender<()>>;

#[derive(Debug, Default)]
pub(super) struct Watch {
    subscription: Mutex<Weak<oneshot::Sender<()>>>,
    /// How many streams are delivering records. An old one may not have been dropped yet when a new one opens.
    open: AtomicUsize,
}

impl Watch {
    pub(super) fn is_open(&self) -> bool {
        self.open.load(Relaxed) > 0
    }
}

/// Counts a stream as open until this guard is dropped.
struct Open<'a>(&'a Watch);

impl<'a> Open<'a> {
    fn new(watch: &'a Watch) -> Self {
        watch.open.fetch_add(1, Relaxed);
        Self(watch)
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
    }
}

/// Joins the lock's watch, or starts it. Returns `None` if the store has no watch.
pub(super) fn subscribe<S: Store>(
    shared: &Arc<Shared<S>>,
    queue: &Arc<LockQueue<S>>,
    spawn: impl Fn(Work<()>),
) -> Option<Subscription> {
    let mut current = queue.watch.subscription.lock().unpoisoned();
    if let Some(subscription) = current.upgrade() {
        return Some(subscription);
    }
    let records = shared.context.store.watch(&queue.name)?;
    let (subscription, unsubscribed) = oneshot::channel();
    let subscription = Arc::new(subscription);
    *current = Arc::downgrade(&subscription);
    drop(current);
    let (shared, queue) = (shared.clone(), queue.clone());
    spawn(Box::pin(async move {
        tokio::select! {
            biased;
            _ = unsubscribed => {}
            () = follow(&shared.context, &queue, records) => {}
        }
    }));
    Some(subscription)
}

async fn follow<S: Store>(
    context: &Context<S>,
    queue: &LockQueue<S>,
    first: BoxStream<'static, Versioned<S::Version>>,
) {
    let (env, mut backoff, mut next) = (&context.env, BACKOFF, Some(first));
    while let Some(mut records) = next {
        let mut open = None;
        while let Some(current) = records.next().await {
            open.get_or_insert_with(|| Open::new(&queue.watch));
            queue.accept(context, current);
        }
        if open.take().is_some() {
            backoff = BACKOFF;
        }
        env.clock.sleep_until(env.now() + jitter(env, backoff.next_delay())).await;
        next = context.store.watch(&queue.name);
    }
}
