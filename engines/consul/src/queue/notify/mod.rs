//! Notifications between clients: each session has a notification key, which ends with the session and which
//! its owner watches.
//!
//! One blocking query serves all waiting claims of a session. A client that changes a queue writes the
//! notification in the same transaction. Consul counts these writes, so the owner can detect a missed
//! notification, and then rechecks all its claims.

pub(crate) mod subscriptions;

use std::sync::{Arc, Weak};
use std::time::Duration;

use leasehold_core::kit::ordered::Key;
use leasehold_core::{ErrorKind, Name};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use self::subscriptions::{News, Waiters};
use crate::connection::api::Api;
use crate::queue::claims::LocalClaims;
use crate::queue::plan::{Plan, Successor};
use crate::schema::keys::Keys;
use crate::wire::{Entry, Op, Why};

/// How long a query blocks. Consul adds up to a sixteenth, and some proxies and releases of Consul 1.22 end a request after 30 s.
const WAIT: Duration = Duration::from_secs(25);
/// The delay before a failed query is retried.
const PAUSE: Duration = Duration::from_secs(1);

/// With more subscriptions than this (two or three for each waiter), a missed notification wakes no waiter and the listener pauses. They all poll
/// every second or two anyway, and rereading every queue after each miss would delay those polls until the claims expire.
const WAKE_ALL_MAX: usize = 512;

/// The value of a notification key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Message {
    name: String,
    /// Claims that may be gone, or that have to reread their queue.
    keys: Vec<Key>,
    /// The claims that this transaction has admitted. Its index is their token.
    #[serde(rename = "let_in", default, skip_serializing_if = "Vec::is_empty")]
    admitted: Vec<Key>,
    /// The one of them that now owns the lock key. Earlier releases neither send nor read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<Key>,
    /// The [successors](Plan::successors) of the admitted claim. Earlier releases ignore them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    successors: Vec<Successor>,
    /// Another client has evicted or revoked a claim of this session.
    #[serde(default)]
    upset: bool,
}

impl Message {
    /// The message about these claims of a plan.
    pub(crate) fn new(name: &Name, keys: Vec<Key>, plan: &Plan, upset: bool) -> Self {
        let (admitted, keys): (Vec<_>, _) = keys.into_iter().partition(|key| plan.admitted.contains(key));
        let owner = plan.new_owner.clone().filter(|owner| admitted.contains(owner));
        let successors = if owner.is_some() { plan.successors.clone() } else { Vec::new() };
        Self { name: name.as_str().to_owned(), keys, admitted, owner, successors, upset }
    }

    /// The operations that notify a session. They acquire its notification key again, because Consul counts
    /// acquisitions.
    pub(crate) fn ops(&self, keys: &Keys, session: &str) -> [Op; 3] {
        let notify_key = keys.notify_key(session);
        let value = serde_json::to_string(self).expect("a plain struct is always JSON");
        // The key may not exist yet, and `unlock` fails unless the session holds it.
        let there = Op::lock(&notify_key, session, 0, "");
        [there, Op::unlock(&notify_key, session, 0), Op::lock(&notify_key, session, 0, &value)]
    }
}

/// A session's state, as its listener has observed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SessionStatus {
    /// Counts the events after which the session's claims must be rechecked, such as an eviction or a missed notification.
    Upset(u64),
    /// The session has ended.
    Over,
}

/// Watches one session's notification key.
#[derive(Debug)]
pub(crate) struct Listener {
    pub(crate) api: Weak<Api>,
    pub(crate) keys: Keys,
    pub(crate) claims: Arc<LocalClaims>,
    pub(crate) waiters: Arc<Waiters>,
    pub(crate) session: Arc<str>,
    pub(crate) status: watch::Sender<SessionStatus>,
    pub(crate) clock: Arc<dyn leasehold_core::Clock>,
}

impl Listener {
    /// Listens until the session is over.
    pub(crate) async fn listen(self) {
        let notify_key = self.keys.notify_key(&self.session);
        // The key's acquisition count, and the index of the last response.
        let (mut taken, mut index) = (0, 0);
        while let Some(api) = self.api.upgrade() {
            let news = match index {
                0 => self.create_key(&api, &notify_key).await,
                _ => api.news_of_key(&notify_key, index, WAIT).await.map(|news| {
                    if news.interrupted {
                        self.recheck_all();
                    }
                    news.value.map(|entry| (entry, news.index))
                }),
            };
            match news {
                Ok(Some((entry, at))) => {
                    let missed = entry.lock_index > taken + 1;
                    self.hear(&entry, taken);
                    if missed && self.waiters.subscriptions() > WAKE_ALL_MAX {
                        self.clock.sleep_until(self.clock.now() + PAUSE).await;
                    }
                    taken = entry.lock_index;
                    // The index decreases if the cluster was restored from a snapshot.
                    index = if at < index { 0 } else { at.max(1) };
                }
                // The key was deleted, with its session or by an operator. Only a heartbeat shows which, because creating the key
                // fails during the lock-delay.
                Ok(None) => {
                    (taken, index) = (0, 0);
                    self.upset();
                }
                Err(error) if error.kind() == ErrorKind::Lost => {
                    self.status.send_replace(SessionStatus::Over);
                    self.waiters.notify_all();
                    return;
                }
                Err(_) => self.clock.sleep_until(self.clock.now() + PAUSE).await,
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
            Err(undone) if undone.is(&Why::NoSession) => Err(crate::error::lost("watch")),
            Err(undone) => Err(undone.any_error("watch")),
        }
    }

    /// Processes the current state of the notification key, given its previous acquisition count.
    fn hear(&self, entry: &Entry, before: u64) {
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
                    let admitted = message.admitted.into_iter().map(News::Admitted);
                    let news = admitted.chain(message.keys.into_iter().map(News::Gone));
                    news.for_each(|news| self.waiters.notify(&name, news));
                }
                if message.upset {
                    self.upset();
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
        self.upset();
    }

    fn upset(&self) {
        self.status.send_modify(|status| {
            if let SessionStatus::Upset(times) = status {
                *times += 1;
            }
        });
    }
}
