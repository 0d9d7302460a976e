//! Notifications between clients. Each session has a notification key, which Consul deletes with the session, and which
//! the session's client watches. `subscriptions` passes the notifications on to the waiting tasks.
//!
//! One blocking query serves all waiting claims of a session. A client that changes a queue writes the notification in
//! the same transaction. Consul counts these writes, so the receiving client can detect a missed notification, and then
//! rechecks all its claims.

pub(crate) mod subscriptions;

use std::sync::{Arc, Weak};
use std::time::Duration;

use leasehold_core::kit::ordered::Key;
use leasehold_core::{ErrorKind, Name};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use self::subscriptions::{Event, Subscriptions};
use crate::connection::api::Api;
use crate::queue::claims::LocalClaims;
use crate::queue::plan::{Plan, Successor};
use crate::schema::keys::Keys;
use crate::wire::{Entry, Op, OpError};

/// How long a query blocks. Consul adds up to a sixteenth as jitter, and the total must stay below 30 s, after which
/// some proxies and some releases of Consul 1.22 end a request.
const WAIT: Duration = Duration::from_secs(25);
/// The delay before a failed query is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// If there are more subscriptions than this (each waiter has two or three), a missed notification wakes no waiter, and
/// the listener sleeps briefly. All waiters poll every second or two anyway, and rereading every queue after each miss
/// would delay those polls until the claims expire.
const WAKE_ALL_MAX: usize = 512;

/// The value of a notification key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Message {
    name: String,
    /// Claims that may be gone, or that have to reread their queue.
    keys: Vec<Key>,
    /// The claims that this transaction has admitted. The transaction's Raft index is their token.
    #[serde(rename = "let_in", default, skip_serializing_if = "Vec::is_empty")]
    admitted: Vec<Key>,
    /// The admitted claim that now owns the lock key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<Key>,
    /// The [successors](Plan::successors) of the admitted claim.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    successors: Vec<Successor>,
    /// Another client has evicted or revoked a claim of this session.
    #[serde(rename = "upset", default)]
    evicted: bool,
}

impl Message {
    /// Builds the message that tells one session what the plan does to its claims `keys`.
    pub(crate) fn new(name: &Name, keys: Vec<Key>, plan: &Plan, evicted: bool) -> Self {
        let (admitted, keys): (Vec<_>, _) = keys.into_iter().partition(|key| plan.admitted.contains(key));
        let owner = plan.new_owner.clone().filter(|owner| admitted.contains(owner));
        let successors = if owner.is_some() { plan.successors.clone() } else { Vec::new() };
        Self { name: name.as_str().to_owned(), keys, admitted, owner, successors, evicted }
    }

    /// The operations that notify a session. They release and reacquire its notification key, because Consul counts
    /// acquisitions, and that count reveals missed notifications.
    pub(crate) fn ops(&self, keys: &Keys, session: &str) -> [Op; 3] {
        let notify_key = keys.notify_key(session);
        let value = serde_json::to_string(self).expect("a plain struct is always JSON");
        // Acquire the key first, because it may not exist yet, and `unlock` fails unless the session holds it.
        let ensure_held = Op::lock(&notify_key, session, 0, "");
        [ensure_held, Op::unlock(&notify_key, session, 0), Op::lock(&notify_key, session, 0, &value)]
    }
}

/// A session's state, as its listener has observed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SessionStatus {
    /// The session is not known to have ended. The number counts the events after which its claims must be rechecked,
    /// such as an eviction or a missed notification.
    Alive(u64),
    /// The session has ended.
    Over,
}

/// Watches one session's notification key.
#[derive(Debug)]
pub(crate) struct Listener {
    pub(crate) api: Weak<Api>,
    pub(crate) keys: Keys,
    pub(crate) claims: Arc<LocalClaims>,
    pub(crate) waiters: Arc<Subscriptions>,
    pub(crate) session: Arc<str>,
    pub(crate) status: watch::Sender<SessionStatus>,
    pub(crate) clock: Arc<dyn leasehold_core::Clock>,
}

impl Listener {
    /// Listens until the session is over.
    pub(crate) async fn listen(self) {
        let notify_key = self.keys.notify_key(&self.session);
        // The key's acquisition count, and the index of the last response.
        let (mut lock_index, mut index) = (0, 0);
        while let Some(api) = self.api.upgrade() {
            let update = match index {
                0 => self.create_key(&api, &notify_key).await,
                _ => api.watch_key(&notify_key, index, WAIT).await.map(|update| {
                    if update.interrupted {
                        self.recheck_all();
                    }
                    update.value.map(|entry| (entry, update.index))
                }),
            };
            match update {
                Ok(Some((entry, at))) => {
                    let missed = entry.lock_index > lock_index + 1;
                    self.process(&entry, lock_index);
                    if missed && self.waiters.subscriptions() > WAKE_ALL_MAX {
                        self.clock.sleep_until(self.clock.now() + RETRY_DELAY).await;
                    }
                    lock_index = entry.lock_index;
                    // If the index has decreased, the cluster was restored from a snapshot, so start again from index
                    // 0.
                    index = if at < index { 0 } else { at.max(1) };
                }
                // The key was deleted, either with its session or by an operator. Only a heartbeat can show which,
                // because recreating the key fails during the lock-delay. So request a recheck of the session.
                Ok(None) => {
                    (lock_index, index) = (0, 0);
                    self.request_recheck();
                }
                Err(error) if error.kind() == ErrorKind::Lost => {
                    self.status.send_replace(SessionStatus::Over);
                    self.waiters.notify_all();
                    return;
                }
                Err(_) => self.clock.sleep_until(self.clock.now() + RETRY_DELAY).await,
            }
        }
    }

    /// Creates the notification key if it is missing.
    async fn create_key(&self, api: &Api, notify_key: &str) -> leasehold_core::Result<Option<(Entry, u64)>> {
        let ops = [Op::lock(notify_key, &self.session, 0, ""), Op::get(notify_key)];
        match api.transact("watch", &ops).await {
            Ok(entries) => Ok(entries.into_iter().next_back().map(|entry| {
                let index = entry.modify_index;
                (entry, index)
            })),
            Err(failure) if failure.is(&OpError::NoSession) => Err(crate::error::lost("watch")),
            Err(failure) => Err(failure.any_error("watch")),
        }
    }

    /// Processes the current state of the notification key, given its previous acquisition count.
    fn process(&self, entry: &Entry, before: u64) {
        let message = (entry.lock_index == before + 1 && before > 0)
            .then(|| serde_json::from_str::<Message>(&entry.text()).ok())
            .flatten();
        match message {
            Some(message) => {
                for key in &message.admitted {
                    let is_owner = message.owner.as_ref() == Some(key);
                    self.claims.admit(key, entry.modify_index, is_owner, &message.successors);
                }
                if let Ok(name) = Name::new(&message.name) {
                    let admitted = message.admitted.into_iter().map(Event::Admitted);
                    let events = admitted.chain(message.keys.into_iter().map(Event::Gone));
                    events.for_each(|event| self.waiters.notify(&name, event));
                }
                if message.evicted {
                    self.request_recheck();
                }
            }
            None if entry.lock_index == before => {}
            // The key was just created, and no notification has arrived.
            None if before == 0 && entry.lock_index == 1 => {}
            None => self.recheck_all(),
        }
    }

    fn recheck_all(&self) {
        if self.waiters.subscriptions() <= WAKE_ALL_MAX {
            self.waiters.notify_all();
        }
        self.request_recheck();
    }

    fn request_recheck(&self) {
        self.status.send_modify(|status| {
            if let SessionStatus::Alive(times) = status {
                *times += 1;
            }
        });
    }
}
