//! Subscribes to the client's inbox and to keyspace events, and delivers the server's messages to the waiters.
//!
//! The inbox is a pub/sub channel on which a script announces that it has granted the lock to a waiter of this client.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::MutexGuard;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::engine::Hint;
use leasehold_core::sync::Unpoisoned;
use redis::{PushInfo, PushKind, Value};
use tokio::sync::Notify;

use crate::connection::session::{Session, Transport};
use crate::connection::shared::{Shared, pause};
use crate::schema::keys::LockKey;
use crate::schema::slots;
use crate::wire;

/// The interval between attempts to subscribe on a server that is out of memory. Also the minimum interval between two
/// replacements of a cluster session.
pub(super) const RETRY_EVERY: Duration = Duration::from_secs(1);

impl Shared {
    /// The inbox's channel outside a cluster.
    pub(crate) fn inbox_channel(&self) -> Vec<u8> {
        [b"leasehold:inbox:", &self.inbox_name[..]].concat()
    }

    /// If the server refused the inbox's subscription because it was out of memory, retries until that succeeds. Never
    /// returns.
    pub(super) async fn subscribe_later(&self, session: &Session) -> Infallible {
        if let (Transport::Single(connection), true) = (&session.transport, session.unsubscribed) {
            while connection.clone().subscribe(self.inbox_channel()).await.is_err() {
                self.env.clock.sleep_until(self.env.now() + RETRY_EVERY).await;
            }
            // The server has refused this subscription too.
            let _ = self.watch_pause(session).await;
            self.inbox.look();
        }
        std::future::pending().await
    }

    /// Subscribes to the keyspace events of another library's lock.
    pub(crate) async fn watch_key(&self, session: &Session, key: &str) {
        if let Transport::Single(connection) = &session.transport {
            // Without the subscription, the waiter still polls.
            let _ = connection.clone().subscribe(self.channel_of(key)).await;
        }
    }

    /// Unsubscribes from the keyspace events of another library's lock.
    pub(crate) async fn unwatch_key(&self, session: &Session, key: &str) {
        if let Transport::Single(connection) = &session.transport {
            let _ = connection.clone().unsubscribe(self.channel_of(key)).await;
        }
    }

    fn channel_of(&self, key: &str) -> String {
        format!("__keyspace@{}__:{key}", self.config.access.db)
    }

    fn subscribed(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        self.subscribed.lock().unpoisoned()
    }

    /// Subscribes to the inbox in a lock's cluster slot. Returns `false` if that was already done. The subscription is
    /// never ended, because a client tends to wait for the same locks again.
    pub(crate) async fn watch_slot(&self, session: &Session, lock_key: &LockKey) -> bool {
        if !self.subscribed().insert(lock_key.slot) {
            return false;
        }
        if !self.subscribe_in(session, lock_key.slot).await {
            session.broken.notify_one();
        }
        true
    }

    /// Restores the inbox's subscription in each slot, and returns whether all succeeded. redis-rs cannot be relied on
    /// for this: it resubscribes to all slots of a node in one command, which the node refuses, and it forgets the
    /// subscriptions that ended when a slot moved.
    pub(super) async fn subscribe_again(&self, session: &Session) -> bool {
        let slots = self.subscribed().clone();
        join_all(slots.into_iter().map(|slot| self.subscribe_in(session, slot)))
            .await
            .into_iter()
            .all(|done| done)
    }

    async fn subscribe_in(&self, session: &Session, slot: usize) -> bool {
        let Transport::Cluster(connection) = &session.transport else { return true };
        let channel = [b"leasehold:{", &slots::tag(slot)[..], b"}:inbox:", &self.inbox_name[..]].concat();
        connection.clone().ssubscribe(channel).await.inspect_err(|error| session.note_error(error)).is_ok()
    }

    /// Handles a push message of the server or of redis-rs.
    pub(super) fn receive(&self, broken: &Notify, push: &PushInfo) {
        match push.kind {
            PushKind::Message | PushKind::SMessage => {
                let [Value::BulkString(channel), Value::BulkString(payload)] = &push.data[..] else { return };
                if let Some(key) = channel.strip_prefix(b"__keyspace@") {
                    let key = key.splitn(2, |b| *b == b':').nth(1).unwrap_or_default();
                    for id in self.foreign.behind(&String::from_utf8_lossy(key)) {
                        self.inbox.deliver(id, Hint::Look);
                    }
                } else if channel == pause::CHANNEL.as_bytes() {
                    self.suspect_pause();
                } else if let Some((id, token)) = wire::parse_grant(payload) {
                    if self.handoff_enabled() {
                        self.handoff.holds(id, token, self.env.now());
                    }
                    self.inbox.deliver(id, Hint::Held(token));
                }
            }
            // No key is tracked, so this announces a flush.
            PushKind::Invalidate => {
                self.handoff.forget();
                self.alarm.send_replace(());
            }
            // A cluster node sends `SUnsubscribe` when a slot has moved to another node.
            PushKind::Disconnection | PushKind::SUnsubscribe => broken.notify_one(),
            _ => {}
        }
    }
}
