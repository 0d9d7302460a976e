//! x

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::engine::Hint;
use redis::{PushInfo, PushKind, Value};
use tokio::sync::Notify;

use crate::connection::session::{Session, Wire};
use crate::connection::shared::Shared;
use crate::schema::keys::LockKey;
use crate::schema::slots;
use crate::wire;

/// How often a full server is asked again to subscribe the inbox, and the connection to a cluster is replaced at most.
pub(super) const RETRY_EVERY: Duration = Duration::from_secs(1);

impl Shared {
    /// The inbox's channel outside a cluster.
    pub(crate) fn inbox_channel(&self) -> Vec<u8> {
        [b"leasehold:inbox:", &self.inbox_name[..]].concat()
    }

    /// Subscribes the inbox as soon as a server that was full has room again.
    pub(super) async fn subscribe_later(&self, session: &Session) -> Infallible {
        if let (Wire::One(connection), true) = (&session.wire, session.unsubscribed) {
            while connection.clone().subscribe(self.inbox_channel()).await.is_err() {
                self.env.clock.sleep_until(self.env.now() + RETRY_EVERY).await;
            }
            self.inbox.look();
        }
        std::future::pending().await
    }

    /// Subscribes to the keyspace events of another library's lock.
    pub(crate) async fn watch_key(&self, session: &Session, key: &str) {
        if let Wire::One(connection) = &session.wire {
            // Without the subscription, the waiter still polls.
            let _ = connection.clone().subscribe(self.channel_of(key)).await;
        }
    }

    /// Ends that subscription.
    pub(crate) async fn unwatch_key(&self, session: &Session, key: &str) {
        if let Wire::One(connection) = &session.wire {
            let _ = connection.clone().unsubscribe(self.channel_of(key)).await;
        }
    }

    fn channel_of(&self, key: &str) -> String {
        format!("__keyspace@{}__:{key}", self.config.access.db)
    }

    fn subscribed(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        self.subscribed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Subscribes the inbox in a lock's cluster slot, and returns whether that is new. The subscription
    /// stays, because a client tends to wait for the same locks again.
    pub(crate) async fn watch_slot(&self, session: &Session, lock_key: &LockKey) -> bool {
        if !self.subscribed().insert(lock_key.slot) {
            return false;
        }
        if !self.subscribe_in(session, lock_key.slot).await {
            session.broken.notify_one();
        }
        true
    }

    /// Restores the inbox's subscriptions. redis-rs asks for all slots of a node at once, which the node
    /// refuses, and forgets those that ended when a slot moved.
    pub(super) async fn subscribe_again(&self, session: &Session) -> bool {
        let slots = self.subscribed().clone();
        join_all(slots.into_iter().map(|slot| self.subscribe_in(session, slot)))
            .await
            .into_iter()
            .all(|done| done)
    }

    async fn subscribe_in(&self, session: &Session, slot: usize) -> bool {
        let Wire::Cluster(connection) = &session.wire else { return true };
        let channel = [b"leasehold:{", &slots::tag(slot)[..], b"}:inbox:", &self.inbox_name[..]].concat();
        connection.clone().ssubscribe(channel).await.inspect_err(|error| session.note_error(error)).is_ok()
    }

    /// Handles a push message of the server or of redis-rs.
    pub(super) fn receive(&self, broken: &Notify, news: &PushInfo) {
        match news.kind {
            PushKind::Message | PushKind::SMessage => {
                let [Value::BulkString(channel), Value::BulkString(payload)] = &news.data[..] else { return };
                if let Some(key) = channel.strip_prefix(b"__keyspace@") {
                    let key = key.splitn(2, |b| *b == b':').nth(1).unwrap_or_default();
                    for id in self.foreign.behind(&String::from_utf8_lossy(key)) {
                        self.inbox.deliver(id, Hint::Look);
                    }
                } else if let Some((id, token)) = wire::news_from(payload) {
                    // With `wait_replicas`, the waiter must poll, so that the replicas confirm its grant.
                    let hint = if self.config.wait_replicas > 0 { Hint::Look } else { Hint::Held(token) };
                    if self.passes_on() {
                        self.handoff.holds(id, token, self.env.now());
                    }
                    self.inbox.deliver(id, hint);
                }
            }
            // The second: a node has given away a slot.
            PushKind::Disconnection | PushKind::SUnsubscribe => broken.notify_one(),
            _ => {}
        }
    }
}
