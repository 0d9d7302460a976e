//! Waits for the contender that blocks a waiter: with a watch if the session has room for one, and otherwise by polling.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{maybe_done, select};
use leasehold_core::Name;
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::ordered::Key;
use leasehold_core::sync::Unpoisoned;
use zookeeper_client::{Client, Error as Cause, EventType, OneshotWatcher};

use crate::error;
use crate::queue::state::Inner;
use crate::schema::node;
use crate::schema::record::Record;

/// The delay between the polls of a waiter that has no watch.
const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

impl Inner {
    /// Resolves when the contender `key` may have been deleted. With `or_granted`, also resolves when that contender
    /// has announced its grant.
    ///
    /// The requests use the session of the waiter `own`, because another session's server may be silent or may lag.
    /// While that session's watch budget is used up, this polls instead of watching.
    pub(crate) async fn gone(&self, name: &Name, key: &Key, own: &Key, or_granted: bool) {
        let Some(own) = node::id_of(own) else { return };
        // Look up the session for each request, because holding an `Arc` while waiting would keep the session open.
        let session = || {
            self.sessions.lock().unpoisoned().values().find(|session| session.token(own).is_some()).cloned()
        };
        let Some(budget) = session().map(|session| session.blocker_watches.clone()) else { return };
        let mut reservation = pin!(maybe_done(budget.reserve(key)));
        let mut backoff = POLL_BACKOFF;
        while let Some(session) = session() {
            let has_room = reservation.as_mut().now_or_never().is_some();
            let seen = read(&session.client, key, has_room).await;
            drop(session);
            match seen {
                Ok((data, _)) if or_granted && Record::read(&data).is_some_and(|data| data.let_in) => return,
                Ok((_, Some(watcher))) => match watcher.changed().await.event_type {
                    EventType::NodeDataChanged | EventType::NodeChildrenChanged if !or_granted => {}
                    EventType::NodeDeleted => {
                        node::id_of(key).inspect(|id| self.record_deletion(name, *id));
                        return;
                    }
                    _ => return,
                },
                Ok((_, None)) => {
                    let env = &self.connector.env;
                    select(reservation.as_mut(), env.clock.sleep_until(env.now() + backoff.next_delay()))
                        .await;
                }
                // The connection failed. Retry without a delay, because the library holds requests until it has
                // reconnected.
                Err(cause) if !error::is_rejection(&cause) && !error::is_lost(&cause) => {}
                Err(_) => return,
            }
        }
    }
}

/// Reads a contender's data, and watches it if `watch` is set.
///
/// Servers send no events for a node that the client may not read. For such a node, this lists and watches the children
/// of its parent instead, and returns empty data.
async fn read(client: &Client, key: &str, watch: bool) -> Result<(Vec<u8>, Option<OneshotWatcher>), Cause> {
    let read = match watch {
        true => client.get_and_watch_data(key).await.map(|(data, _, watcher)| (data, Some(watcher))),
        false => client.get_data(key).await.map(|(data, _)| (data, None)),
    };
    if !matches!(read, Err(Cause::NoAuth)) {
        return read;
    }
    let (parent, child) = key.rsplit_once('/').ok_or(Cause::NoNode)?;
    let (children, watcher) = match watch {
        true => client
            .list_and_watch_children(parent)
            .await
            .map(|(children, watcher)| (children, Some(watcher)))?,
        false => (client.list_children(parent).await?, None),
    };
    if children.iter().any(|one| one == child) { Ok((Vec::new(), watcher)) } else { Err(Cause::NoNode) }
}
