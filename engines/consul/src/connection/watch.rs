//! Blocking queries for the events that send no notification: another client's session ends, or another program releases a lock.
//!
//! All waiters for one event share a query. A query is never cancelled, because the server would go on counting its connection:
//! it runs until it returns, and the next waiter for the same event reuses it.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Clock, Result};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::api::Api;
use super::client::BLOCKING_MAX;
use crate::wire::Entry;

/// The most concurrent watches. The remaining blocking queries are reserved for the sessions' listeners. A waiter
/// without a watch polls its queue with each refresh, every second or two.
const WATCHES_MAX: usize = BLOCKING_MAX / 2;
/// The most concurrent watches on sessions. The limit is low because all clients on a host share Consul's limit on
/// connections, and polling adds little to the ten seconds or more that a session takes to expire.
const SESSIONS_MAX: usize = 2;
/// How long a query blocks, and so how long it may outlast its last waiter or its process.
const WAIT: Duration = Duration::from_secs(10);
/// The delay before a failed query is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The event that a watch waits for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Until {
    /// This session has ended.
    SessionOver(Arc<str>),
    /// This key is no longer held by this session with this acquisition count (`LockIndex`).
    LockChanged(String, Arc<str>, u64),
}

impl Until {
    /// Sends one blocking query. Returns whether the event has happened, and the index for the next query.
    async fn call(&self, api: &Api, index: u64) -> Result<(bool, u64)> {
        match self {
            Self::SessionOver(session) => {
                let exists = api.watch_session(session, index, WAIT).await?;
                Ok((!exists.value, exists.index))
            }
            Self::LockChanged(key, session, lock_index) => {
                let entry = api.watch_key(key, index, WAIT).await?;
                let same = |entry: Entry| {
                    entry.session.as_deref() == Some(session) && entry.lock_index == *lock_index
                };
                Ok((!entry.value.is_some_and(same), entry.index))
            }
        }
    }
}

/// The running watches.
#[derive(Debug)]
pub(crate) struct Watches {
    api: Weak<Api>,
    clock: Arc<dyn Clock>,
    runtime: Handle,
    /// Dropping a sender wakes its waiters.
    running: Mutex<HashMap<Until, watch::Sender<()>>>,
}

impl Watches {
    pub(crate) fn new(api: &Arc<Api>, clock: &Arc<dyn Clock>, runtime: &Handle) -> Arc<Self> {
        Arc::new(Self {
            api: Arc::downgrade(api),
            clock: Arc::clone(clock),
            runtime: runtime.clone(),
            running: Mutex::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Until, watch::Sender<()>>> {
        self.running.lock().unpoisoned()
    }

    /// Waits for the event. If the limit on watches is reached, it never completes, and the waiter relies on polling.
    pub(crate) async fn until(self: &Arc<Self>, until: Until) {
        let Some(mut ended) = self.subscribe(until) else { return std::future::pending().await };
        let _ = ended.changed().await;
    }

    fn subscribe(self: &Arc<Self>, until: Until) -> Option<watch::Receiver<()>> {
        let mut running = self.lock();
        if let Some(sender) = running.get(&until) {
            return Some(sender.subscribe());
        }
        let is_session = |until: &&Until| matches!(until, Until::SessionOver(_));
        if running.len() >= WATCHES_MAX
            || is_session(&&until) && running.keys().filter(is_session).count() >= SESSIONS_MAX
        {
            return None;
        }
        let (sender, receiver) = watch::channel(());
        running.insert(until.clone(), sender);
        self.runtime.spawn(Arc::clone(self).run(until));
        Some(receiver)
    }

    /// Repeats the query until the event has happened, or until no task waits for it any more.
    async fn run(self: Arc<Self>, until: Until) {
        let mut index = 0;
        while let Some(api) = self.api.upgrade() {
            match until.call(&api, index).await {
                Ok((true, _)) => break,
                // If the index has decreased, the cluster was restored from a snapshot, so start again from index 0.
                Ok((false, at)) => index = if at < index { 0 } else { at.max(1) },
                Err(_) => {
                    index = 0;
                    self.clock.sleep_until(self.clock.now() + RETRY_DELAY).await;
                }
            }
            if self.lock().get(&until).is_none_or(watch::Sender::is_closed) {
                break;
            }
        }
        // A waiter that has subscribed since the check wakes early, rereads its queue and starts a new watch.
        self.lock().remove(&until);
    }
}
