//! Multiplexes the watches of a connection over one gRPC stream.

use std::sync::{Arc, Mutex, MutexGuard};

use hashbrown::HashMap;
use leasehold_core::sync::Unpoisoned;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tonic::{Status, Streaming};

use crate::wire::messages::{
    Watch, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse, revision,
};

/// The most attempts to create a watch whose events etcd delivers without delay. See [`WatchStream::watch_from_now`].
const TRIES: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WatchEvent {
    /// The server created the watch at this revision.
    Created(u64),
    /// A watched key changed, or may have changed in compacted history, at or before this revision.
    Changed(u64),
}

/// Owns a member's watch stream. Dropping this value ends the stream.
#[derive(Debug)]
pub(crate) struct Watches {
    pub(crate) shared: Arc<WatchStream>,
    task: JoinHandle<()>,
}

/// The watches of one stream. Their receivers and the stream's task share this state.
#[derive(Debug)]
pub(crate) struct WatchStream {
    table: Mutex<Table>,
    requests: mpsc::UnboundedSender<WatchRequest>,
}

#[derive(Debug, Default)]
struct Table {
    closed: bool,
    /// The ID of the next watch. Replies are matched by ID, because a gRPC proxy may reorder them. An older proxy
    /// ignores the requested ID and assigns its own, counting from 0, so this counter must do the same.
    next: i64,
    watchers: HashMap<i64, Watcher>,
}

#[derive(Debug)]
struct Watcher {
    events: mpsc::UnboundedSender<WatchEvent>,
    /// Whether the server has confirmed the watch.
    created: bool,
}

/// The receiver of one watch. Dropping it cancels the watch.
#[derive(Debug)]
pub(crate) struct Watching {
    shared: Arc<WatchStream>,
    watch_id: i64,
    events: mpsc::UnboundedReceiver<WatchEvent>,
}

impl Watching {
    /// The next event, or `None` once the watch or its stream has ended.
    pub(crate) async fn next(&mut self) -> Option<WatchEvent> {
        self.events.recv().await
    }
}

impl Watches {
    /// Spawns the task that routes a stream's responses to its watchers. `requests` feeds that stream.
    pub(crate) fn spawn(
        requests: mpsc::UnboundedSender<WatchRequest>,
        answers: impl Future<Output = Result<Streaming<WatchResponse>, Status>> + Send + 'static,
    ) -> Self {
        let shared = Arc::new(WatchStream { table: Mutex::default(), requests });
        let end = CloseOnDrop(Arc::clone(&shared));
        let task = tokio::spawn(async move {
            let Ok(mut answers) = answers.await else { return };
            while let Ok(Some(answer)) = answers.message().await
                && end.0.dispatch(&answer)
            {}
        });
        Self { shared, task }
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.shared.table().closed
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Wakes all watchers when the stream's task ends or is aborted.
struct CloseOnDrop(Arc<WatchStream>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        *self.0.table() = Table { closed: true, ..Table::default() };
    }
}

impl WatchStream {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unpoisoned()
    }

    /// Starts a watch.
    pub(crate) fn add(self: &Arc<Self>, spec: WatchCreateRequest) -> Watching {
        let (sender, events) = mpsc::unbounded_channel();
        let mut table = self.table();
        let watch_id = table.next;
        table.next += 1;
        if !table.closed {
            table.watchers.insert(watch_id, Watcher { events: sender, created: false });
            // Send while the table is locked, so that the requests go out in the order of their IDs.
            self.send(Watch::Create(WatchCreateRequest { watch_id, ..spec }));
        }
        drop(table);
        Watching { shared: Arc::clone(self), watch_id, events }
    }

    /// Creates a watch that is *synced*, if possible, so that etcd delivers its events immediately.
    ///
    /// etcd reads a new watch's start revision and registers the watch in two steps. A write in between leaves it
    /// unsynced, and etcd serves such watches only every 100 ms. To detect that, a second watch is created right after
    /// the first. If both report the same revision, nothing was written before the first was registered.
    pub(crate) async fn watch_from_now(
        self: &Arc<Self>,
        spec: &WatchCreateRequest,
    ) -> Option<(Watching, u64)> {
        let mut tries = 0;
        loop {
            let (mut watching, mut next) = (self.add(spec.clone()), self.add(spec.clone()));
            let (WatchEvent::Created(since), WatchEvent::Created(later)) =
                (watching.next().await?, next.next().await?)
            else {
                return None;
            };
            tries += 1;
            if since == later || tries == TRIES {
                return Some((watching, since));
            }
        }
    }

    fn send(&self, request: Watch) {
        // Sending fails only if the stream has ended, which also ends its watches.
        let _ = self.requests.send(WatchRequest { request: Some(request) });
    }

    /// Routes a response to its watcher. Returns false if the stream must be closed.
    fn dispatch(&self, answer: &WatchResponse) -> bool {
        let mut table = self.table();
        let at = revision(answer.header);
        if answer.created {
            // Close the stream after a refusal. The reply does not say which watch was refused, and the IDs that a
            // proxy assigns would no longer match this client's.
            if answer.canceled {
                return false;
            }
            match table.watchers.get_mut(&answer.watch_id) {
                Some(waiting) => {
                    waiting.created = true;
                    // The receiver exists, because dropping it removes the watcher from the table.
                    let _ = waiting.events.send(WatchEvent::Created(at));
                }
                None => self.send(Watch::Cancel(WatchCancelRequest { watch_id: answer.watch_id })),
            }
        } else if answer.canceled {
            if let Some(waiting) = table.watchers.remove(&answer.watch_id)
                && let Ok(compacted @ 1..) = u64::try_from(answer.compact_revision)
            {
                // The history up to this revision was compacted, so assume that a watched key changed in it.
                let _ = waiting.events.send(WatchEvent::Changed(compacted));
            }
        } else if !answer.events.is_empty()
            && let Some(waiting) = table.watchers.get(&answer.watch_id)
        {
            let _ = waiting.events.send(WatchEvent::Changed(at));
        }
        true
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        let mut table = self.shared.table();
        // Cancel only a watch that the server has confirmed. `dispatch` cancels any other when its confirmation
        // arrives.
        if table.watchers.remove(&self.watch_id).is_some_and(|watcher| watcher.created) {
            self.shared.send(Watch::Cancel(WatchCancelRequest { watch_id: self.watch_id }));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use leasehold_core::Env;
    use leasehold_testkit::etcd::Etcd;

    use super::*;
    use crate::config::Config;
    use crate::connection::client::SharedConnection;
    use crate::wire::messages::Header;

    /// A stream without a server, and the receiver of its requests.
    fn stream() -> (Arc<WatchStream>, mpsc::UnboundedReceiver<WatchRequest>) {
        let (requests, sent) = mpsc::unbounded_channel();
        (Arc::new(WatchStream { table: Mutex::default(), requests }), sent)
    }

    /// Returns the number of create requests, and the ids in the cancel requests.
    fn drain_requests(sent: &mut mpsc::UnboundedReceiver<WatchRequest>) -> (usize, Vec<i64>) {
        let (mut created, mut cancelled) = (0, Vec::new());
        while let Ok(request) = sent.try_recv() {
            match request.request {
                Some(Watch::Cancel(cancel)) => cancelled.push(cancel.watch_id),
                _ => created += 1,
            }
        }
        (created, cancelled)
    }

    fn created(shared: &WatchStream, watch_id: i64, revision: i64) {
        let header = Some(Header { revision, ..Header::default() });
        assert!(shared.dispatch(&WatchResponse {
            header,
            watch_id,
            created: true,
            ..WatchResponse::default()
        }));
    }

    #[test]
    fn a_watch_that_may_be_unsynced_is_created_again() {
        let (shared, mut sent) = stream();
        let spec = WatchCreateRequest::default();
        let mut watch = Box::pin(shared.watch_from_now(&spec));
        assert!(watch.as_mut().now_or_never().is_none());
        assert_eq!(drain_requests(&mut sent), (2, vec![]));
        created(&shared, 0, 7);
        created(&shared, 1, 8);
        assert!(watch.as_mut().now_or_never().is_none());
        let (created_anew, mut cancelled) = drain_requests(&mut sent);
        cancelled.sort_unstable();
        assert_eq!((created_anew, cancelled), (2, vec![0, 1]));
        // Out of order, as from a gRPC proxy.
        created(&shared, 3, 9);
        created(&shared, 2, 9);
        let (watching, since) = watch.as_mut().now_or_never().flatten().unwrap();
        assert_eq!((since, drain_requests(&mut sent)), (9, (0, vec![3])));
        drop(watching);
        assert_eq!(drain_requests(&mut sent), (0, vec![2]));
    }

    #[test]
    fn watch_retries_are_bounded_under_constant_writes() {
        let (shared, mut sent) = stream();
        let spec = WatchCreateRequest::default();
        let mut watch = Box::pin(shared.watch_from_now(&spec));
        let mut number = 0;
        let (_watching, since) = loop {
            if let Some(watch) = watch.as_mut().now_or_never() {
                break watch.unwrap();
            }
            for _ in 0..drain_requests(&mut sent).0 {
                number += 1;
                created(&shared, number - 1, number);
            }
        };
        assert_eq!((number, since), (2 * TRIES as i64, 2 * TRIES as u64 - 1));
    }

    #[tokio::test]
    async fn compacted_history_is_reported_as_a_change() {
        let node = Etcd::start().unwrap();
        for nth in 1..=3 {
            node.ctl(["put", "k", &nth.to_string()]).unwrap();
        }
        // An empty database is at revision 1, so the puts have the revisions 2 to 4.
        node.ctl(["compact", "3"]).unwrap();
        let connection =
            SharedConnection::new(Config::new(vec![node.addr().to_string()]), Env::system()).unwrap();
        let events = async |since| {
            let spec = WatchCreateRequest {
                key: b"k".to_vec(),
                start_revision: since,
                ..WatchCreateRequest::default()
            };
            let mut watching = connection.watch(spec).await.unwrap();
            assert!(matches!(watching.next().await, Some(WatchEvent::Created(_))));
            watching.next().await
        };
        assert_eq!(events(1).await, Some(WatchEvent::Changed(3)));
        assert_eq!(events(4).await, Some(WatchEvent::Changed(4)), "this is remembered");
    }
}
