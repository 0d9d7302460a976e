//! Reads for `inspect`: the names of the locks that are in use, and their holders and waiters.

use futures_util::future::join;
use leasehold_core::kit::ordered::Queue;
use leasehold_core::{Name, Result, Token};
use zookeeper_client::{Error as Cause, MultiReadResult};

use crate::error::{self, Request};
use crate::queue::state::Inner;
use crate::schema::node::Node;
use crate::schema::record::{self, Record};

impl Inner {
    /// Reads an up-to-date queue for `inspect`, even if the connected server lags behind the leader.
    pub(crate) async fn queue_of_leader(&self, name: &Name) -> Result<Queue> {
        let session = self.any_session().await?;
        let queue = self.synced_queue(&session.client, name).await?;
        if !queue.contenders.is_empty() {
            return Ok(queue);
        }
        // A leader that has been replaced may still answer `sync` from stale data. So before reporting the lock as
        // free, confirm the quorum and read again.
        self.confirm_quorum(&session.client, "look").await?;
        self.queue(&session.client, name).await
    }

    /// Adds the details from each contender's node, such as its owner and token. Omits contenders that have been deleted.
    pub(crate) async fn describe(&self, mut queue: Queue) -> Result<Queue> {
        let session = self.any_session().await?;
        let paths: Vec<_> = queue.contenders.iter().map(|contender| contender.key.to_string()).collect();
        // Sync before reading the nodes, because `queue` may come from a server that is ahead of this session's server.
        let (caught_up, read) =
            join(self.catch_up(&session.client), self.read(&session.client, &paths)).await;
        caught_up?;
        let described = queue.contenders.drain(..).zip(read?).filter_map(|(mut contender, read)| {
            let (data, stat) = match read {
                Ok(read) => read,
                Err(Cause::NoNode) => return None,
                Err(_) => {
                    contender.id = None;
                    contender.meta = record::foreign(b"no permission to read its node");
                    return Some(contender);
                }
            };
            contender.token = u64::try_from(stat.czxid).ok().and_then(Token::new);
            contender.since = u64::try_from(stat.ctime).ok().map(|millis| millis.saturating_mul(1000));
            match Record::read(&data).filter(|_| contender.id.is_some()) {
                Some(data) => {
                    contender.ttl = Some(data.ttl());
                    contender.revoked = data.revoked;
                    contender.meta = data.meta();
                }
                // This node belongs to another program. Clear the id, because Curator's node names also parse as claim
                // ids.
                None => {
                    contender.id = None;
                    contender.meta = record::foreign(&data);
                }
            }
            if stat.ephemeral_owner == 0 {
                let (owner, node) = (&contender.meta.owner, &contender.key);
                contender.meta.owner =
                    format!("{owner} (persistent node `{node}`: it stays until it is deleted)").into();
            }
            Some(contender)
        });
        let contenders = described.collect();
        Ok(Queue { contenders, ..queue })
    }

    pub(crate) async fn names(&self, prefix: &str, after: Option<&Name>, limit: usize) -> Result<Vec<Name>> {
        let (session, top) = (self.any_session().await?, self.keys.top());
        let client = &session.client;
        let failed = |cause| error::request(Request { operation: "look", path: top }, cause);
        self.confirm_quorum(client, "look").await?;
        let children = match client.list_children(top).await {
            Ok(children) => children,
            Err(Cause::NoNode) => return Ok(Vec::new()),
            Err(cause) => return Err(failed(cause)),
        };
        let mut names: Vec<_> = children
            .iter()
            .filter_map(|child| self.keys.name(child))
            .filter(|name| name.as_str().starts_with(prefix) && after.is_none_or(|after| name > after))
            .collect();
        names.sort_unstable();
        let mut found = Vec::new();
        for chunk in names.chunks(self.read_batch_size()) {
            let mut reader = client.new_multi_reader();
            for name in chunk {
                reader.add_get_children(&self.keys.path(name)).map_err(failed)?;
            }
            let listings = reader.commit().await.map_err(failed)?;
            found.extend(
                chunk
                    .iter()
                    .zip(listings)
                    .filter(|(_, queue)| may_have_contenders(queue))
                    .map(|(name, _)| name.clone()),
            );
            if found.len() >= limit {
                break;
            }
        }
        found.truncate(limit);
        Ok(found)
    }
}

/// Whether a lock's node may have contenders. Returns true for a node that cannot be read, so that reading its queue
/// then reports the error.
fn may_have_contenders(read: &MultiReadResult) -> bool {
    match read {
        MultiReadResult::Children { children } => {
            children.iter().any(|child| Node::parse(child.clone()).is_some())
        }
        MultiReadResult::Error { err: Cause::NoNode } => false,
        _ => true,
    }
}
