//! Reads the queue of a lock: the children of its node, in order.
//!
//! Deciding a grant needs no `sync` with the leader. A server applies transactions in order, so a listing that shows a
//! contender also shows every earlier one that still exists. A stale listing can therefore only delay a grant.

use futures_util::TryFutureExt;
use futures_util::future::join;
use leasehold_core::kit::ordered::{Contender, Key, Queue};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{ClaimId, ClaimRef, Meta, Name, Result, Token};
use zookeeper_client::{Client, Error as Cause, MultiReadResult, Stat};

use crate::error::{self, Request};
use crate::queue::session::Session;
use crate::queue::state::Inner;
use crate::schema::node::{self, Node, Share};

/// The most nodes that are read in one request.
const READ_BATCH_MAX: usize = 128;
/// The most bytes that the chroot, which is repeated in every path, may take in one read request. The rest of each path
/// is under 1 KB, so the request stays below the server's limit of a megabyte.
const CHROOT_BYTES_MAX: usize = 500_000;

impl Inner {
    /// Reads the queue for a caller that will not wait. An empty result is not confirmed with a quorum, because the
    /// caller must still create its node to get the lock.
    pub(crate) async fn peek(&self, name: &Name) -> Result<Queue> {
        self.synced_queue(&self.any_session().await?.client, name).await
    }

    /// Reads a queue after a `sync`, because the connected server may lag behind the leader.
    pub(crate) async fn synced_queue(&self, client: &Client, name: &Name) -> Result<Queue> {
        let (caught_up, queue) = join(self.catch_up(client), self.queue(client, name)).await;
        caught_up.and(queue)
    }

    /// How many nodes fit into one read request.
    pub(crate) fn read_batch_size(&self) -> usize {
        (CHROOT_BYTES_MAX / self.keys.top().len()).clamp(1, READ_BATCH_MAX)
    }

    /// Sends a `sync` at once. The session's later reads see everything that the leader had committed by
    /// then.
    pub(crate) fn catch_up(&self, client: &Client) -> impl Future<Output = Result<()>> {
        let request = Request { operation: "look", path: self.keys.top() };
        client.sync(request.path).map_err(move |cause| error::request(request, cause))
    }

    pub(crate) async fn queue(&self, client: &Client, name: &Name) -> Result<Queue> {
        let parent = self.keys.path(name);
        match client.list_children(&parent).await {
            Ok(children) => self.order(client, &parent, children).await,
            Err(Cause::NoNode) => Ok(Queue::default()),
            Err(cause) => Err(error::request(Request { operation: "look", path: &parent }, cause)),
        }
    }

    /// Sorts a lock's children into its queue. If the head is one of this client's contenders, marks it as the head.
    pub(crate) async fn order(&self, client: &Client, parent: &str, children: Vec<String>) -> Result<Queue> {
        let mut nodes: Vec<_> = children.into_iter().filter_map(Node::parse).collect();
        if !node::order(&mut nodes) {
            nodes = self.order_by_zxid(client, parent, nodes).await?;
        }
        let queue = self.to_queue(parent, nodes);
        if let Some(id) = queue.contenders.first().and_then(|first| first.id) {
            self.sessions.lock().unpoisoned().values().for_each(|session| session.mark_first(id));
        }
        Ok(queue)
    }

    /// Reads the queue at least up to this claim. Sends no request if the claim is known to be at the head.
    pub(crate) async fn queue_up_to(&self, session: &Session, claim: &ClaimRef) -> Result<Queue> {
        if session.is_head(claim.id).await
            && let Some(queue) = self.queue_of_first(session, claim.id)
        {
            return Ok(queue);
        }
        self.queue(&session.client, &claim.name).await
    }

    /// Builds a queue of only the contender `id`, which must be at the head. `None` if it is not in `session`.
    pub(crate) fn queue_of_first(&self, session: &Session, id: ClaimId) -> Option<Queue> {
        let own = session.contender(id)?;
        Some(Queue { contenders: vec![contender(own.key, Some(id), own.share, Some(own.token))], stamp: 0 })
    }

    /// Converts sorted nodes into a queue. A listing has no zxids, so only this client's contenders get their tokens.
    fn to_queue(&self, parent: &str, nodes: Vec<Node>) -> Queue {
        let sessions: Vec<_> = self.sessions.lock().unpoisoned().values().cloned().collect();
        let to_contender = |node: Node| {
            let token = node.id.and_then(|id| sessions.iter().find_map(|session| session.token(id)));
            contender(format!("{parent}/{}", node.child).into(), node.id, node.share, token)
        };
        Queue { contenders: nodes.into_iter().map(to_contender).collect(), stamp: 0 }
    }

    /// Sorts contenders by the zxids that created them, and omits deleted ones. An unreadable node is an
    /// error, because it could be ahead of any other.
    async fn order_by_zxid(&self, client: &Client, parent: &str, nodes: Vec<Node>) -> Result<Vec<Node>> {
        let paths: Vec<_> = nodes.iter().map(|node| format!("{parent}/{}", node.child)).collect();
        let read = self.read(client, &paths).await?;
        let mut found = Vec::with_capacity(nodes.len());
        for ((read, path), node) in read.into_iter().zip(&paths).zip(nodes) {
            match read {
                Ok((_, stat)) => found.push((stat.czxid, node)),
                Err(Cause::NoNode) => {}
                Err(cause) => return Err(error::request(Request { operation: "look", path }, cause)),
            }
        }
        found.sort_unstable_by_key(|(transaction, _)| *transaction);
        Ok(found.into_iter().map(|(_, node)| node).collect())
    }

    /// Reads the data of nodes in batches. Returns a result for each path, so a missing or unreadable node does not
    /// fail the others.
    pub(crate) async fn read(
        &self,
        client: &Client,
        paths: &[String],
    ) -> Result<Vec<Result<(Vec<u8>, Stat), Cause>>> {
        // `commit` sends at once, so the requests are pipelined.
        let mut requests = Vec::new();
        for chunk in paths.chunks(self.read_batch_size()) {
            let mut reader = client.new_multi_reader();
            for path in chunk {
                reader.add_get_data(path).expect("the servers themselves have named these paths");
            }
            requests.push((Request { operation: "look", path: &chunk[0] }, reader.commit()));
        }
        let mut out = Vec::with_capacity(paths.len());
        for (request, results) in requests {
            let results = results.await.map_err(|cause| error::request(request, cause))?;
            out.extend(results.into_iter().map(|result| match result {
                MultiReadResult::Data { data, stat } => Ok((data, stat)),
                MultiReadResult::Error { err } => Err(err),
                _ => Err(Cause::RuntimeInconsistent),
            }));
        }
        Ok(out)
    }
}

/// A contender without the details that are in its node's data.
fn contender(key: Key, id: Option<ClaimId>, share: Share, token: Option<Token>) -> Contender {
    Contender {
        key,
        id,
        capacity: share.capacity,
        weight: share.weight,
        token,
        ttl: None,
        since: None,
        revoked: false,
        meta: Meta::default(),
    }
}
