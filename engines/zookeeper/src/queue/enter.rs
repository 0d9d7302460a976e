//! Creates a claim's contender, at most once.
//!
//! The node's name contains the claim's id. After an unknown outcome, a retry searches for that node before
//! it creates one.

use futures_util::future::{Either, join};
use futures_util::{FutureExt, TryFutureExt};
use leasehold_core::kit::ordered::store::{SessionId, is_permit};
use leasehold_core::kit::ordered::{Key, Queue};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Claim, ErrorKind, Outcome, Result, Token};
use zookeeper_client::{Client, CreateMode, Error as Cause};

use crate::error::{self, Request};
use crate::queue::batch::{Create, Created, create_with_parent};
use crate::queue::path_budget::session_full;
use crate::queue::session::{Contender, Session};
use crate::queue::state::Inner;
use crate::schema::node::{self, Node};
use crate::schema::record::Record;

/// The most attempts to create a contender. Retries are needed because the server may delete the lock's node whenever
/// it has no children.
const CREATE_ATTEMPTS: usize = 5;

/// What is known about a lock's node before a contender is created in it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Parent {
    /// An earlier request found that the node is a lock, rather than another program's data.
    Known,
    /// This join has just found that the node is a lock. Nothing is cached about its queue, which must be listed.
    Checked,
    Missing,
}

impl Inner {
    /// Creates the claim's contender, or finds the one that an earlier attempt created, and returns the queue.
    pub(crate) async fn enter(&self, id: &SessionId, claim: &Claim, with_listing: bool) -> Result<Queue> {
        let session = self.session(id)?;
        let parent = self.keys.path(&claim.name);
        let prefix = format!("{parent}/{}", node::prefix(claim));
        let found = if !session.begin_create(claim.id) {
            if let Some(queue) = self.find(&session, &parent, claim).await? {
                return Ok(queue);
            }
            Parent::Known
        } else if self.locks.lock().unpoisoned().contains(&claim.name) {
            Parent::Known
        } else {
            self.check_parent(&session.client, &parent, claim)
                .await
                .inspect_err(|_| session.end_create(claim.id, None))?
        };
        let with_listing = match found {
            Parent::Known => with_listing,
            Parent::Checked => true,
            Parent::Missing => is_permit(claim.weight, claim.capacity),
        };
        let create = Create { parent: parent.clone(), prefix, data: Record::of(claim).write(), with_listing };
        match self.create_contender(&session, create, claim, found).await {
            Ok((created, token)) => {
                let contender = Contender::new(claim, created.key, token, created.number);
                session.end_create(claim.id, Some(contender));
                // Fast path: find out whether the contender is at the head without listing the queue. It is if the
                // lock's node was just missing and the contender got number 0, because only a node's first child gets
                // that number, and a new node's counter cannot have wrapped. The cache may also prove it.
                let first = found == Parent::Missing && created.number == 0
                    || self.locks.lock().unpoisoned().is_first(&claim.name, created.number, token);
                // A semaphore permit needs the listing even at the head of the queue, because a later claim may have
                // seen the permit waiting, and must be notified of its grant.
                if first && !is_permit(claim.weight, claim.capacity) {
                    session.mark_first(claim.id);
                    if let Some(queue) = self.queue_of_first(&session, claim.id) {
                        return Ok(queue);
                    }
                }
                self.queue_after_create(&session, &parent, claim, created.children).await
            }
            Err(error) => {
                if error.outcome() == Outcome::NotApplied {
                    session.end_create(claim.id, None);
                }
                Err(error)
            }
        }
    }

    /// The queue of a contender that has just been created. Uses `listed` if the children were listed together with the
    /// create, and otherwise lists them now.
    async fn queue_after_create(
        &self,
        session: &Session,
        parent: &str,
        claim: &Claim,
        listed: Option<Vec<String>>,
    ) -> Result<Queue> {
        let listed = match listed {
            Some(children) => Ok(children),
            None => session.client.list_children(parent).await,
        };
        match listed {
            Ok(children) => self.order_or_leave(session, parent, children, claim).await,
            // The listing failed, but the contender was created. Report an unknown outcome, so that the caller retries
            // the join or removes the node.
            Err(cause) => Err(error::request(Request { operation: "lock", path: parent }, cause)
                .with_outcome(Outcome::Unknown)),
        }
    }

    /// Refuses a path that is used for something other than a lock, before anything is written there.
    async fn check_parent(&self, client: &Client, parent: &str, claim: &Claim) -> Result<Parent> {
        let reservation = self.locks.lock().unpoisoned().reserve(parent);
        let read = match reservation {
            Some(_) => Either::Left(
                client.get_and_watch_data(parent).map_ok(|(_, stat, watcher)| (stat, Some(watcher))),
            ),
            None => Either::Right(client.get_data(parent).map_ok(|(_, stat)| (stat, None))),
        };
        let read = read.and_then(|(stat, watcher)| async move {
            let children =
                if stat.num_children == 0 { Vec::new() } else { client.list_children(parent).await? };
            Ok((stat, children, watcher))
        });
        match read.await {
            Ok((stat, ..)) if stat.data_length > 0 => {
                Err(error::not_a_lock("lock", parent, "it contains data"))
            }
            Ok((_, children, watcher)) => {
                if let Some(other) = children.into_iter().find(|child| Node::parse(child.clone()).is_none()) {
                    let what = format!("it has the child `{other}`, which is not a lock entry");
                    return Err(error::not_a_lock("lock", parent, &what));
                }
                if let Some((watcher, reservation)) = watcher.zip(reservation) {
                    self.locks.lock().unpoisoned().insert(
                        &claim.name,
                        Box::pin(watcher.changed().map(drop)),
                        reservation,
                    );
                }
                Ok(Parent::Checked)
            }
            Err(Cause::NoNode) => Ok(Parent::Missing),
            Err(cause) => Err(error::request(Request { operation: "lock", path: parent }, cause)
                .with_outcome(Outcome::NotApplied)),
        }
    }

    /// Creates a contender's node, and its parent if that is missing.
    async fn create_contender(
        &self,
        session: &Session,
        create: Create,
        claim: &Claim,
        found: Parent,
    ) -> Result<(Created, Token)> {
        let parent = create.parent.as_str();
        let request = Request { operation: "lock", path: parent };
        for attempt in 0..CREATE_ATTEMPTS {
            // Reserve on every attempt: between attempts, a sweep may find no node and free the reservation.
            reserve(session, claim, &create.prefix)?;
            let created = if found == Parent::Missing && attempt == 0 {
                create_with_parent(&session.client, self.acls(), &create).await
            } else {
                session.writes.create(create.clone()).await
            };
            match created {
                Ok(created) => {
                    let token = self.token(&created.key, created.zxid)?;
                    return Ok((created, token));
                }
                Err(Cause::NoNode) => self.create_parent(&session.client, parent).await?,
                Err(cause) => return Err(error::request(request, cause)),
            }
        }
        Err(error::request(request, Cause::NoNode))
    }

    /// Creates a lock's node and its missing ancestors as containers, which the server deletes when they have
    /// become empty.
    async fn create_parent(&self, client: &Client, parent: &str) -> Result<()> {
        let options = CreateMode::Container.with_acls(self.acls());
        let error = match client.mkdir(parent, &options).await {
            Ok(()) => return Ok(()),
            Err(Cause::NoAuth) => error::may_not_create("lock", first_missing(client, parent).await),
            Err(cause) => error::request(Request { operation: "lock", path: parent }, cause),
        };
        // Whatever happened to the parent, the claim's own node was not created, so the join was not applied.
        Err(error.with_outcome(Outcome::NotApplied))
    }

    /// Searches for a contender whose create had an unknown outcome.
    async fn find(&self, session: &Session, parent: &str, claim: &Claim) -> Result<Option<Queue>> {
        let failed = |cause| {
            error::request(Request { operation: "lock", path: parent }, cause).with_outcome(Outcome::Unknown)
        };
        let client = &session.client;
        session.writes.wait_for_creates().await;
        // The create may have gone through another server, so this one must first catch up with the leader.
        let (synced, listed) = join(client.sync(parent), client.list_children(parent)).await;
        let children = match (synced, listed) {
            (_, Err(Cause::NoNode)) => return Ok(None),
            (Err(cause), _) | (_, Err(cause)) => return Err(failed(cause)),
            (Ok(()), Ok(children)) => children,
        };
        let prefix = node::protection(claim.id);
        let Some(child) = children.iter().find(|child| child.starts_with(&prefix)) else { return Ok(None) };
        let key: Key = format!("{parent}/{child}").into();
        let Some(stat) = client.check_stat(&key).await.map_err(failed)? else { return Ok(None) };
        let token = self.token(&key, stat.czxid)?;
        let number = Node::parse(child.clone()).map_or(i32::MAX, |node| node.number);
        session.end_create(claim.id, Some(Contender::new(claim, key, token, number)));
        self.order_or_leave(session, parent, children, claim).await.map(Some)
    }

    /// Sorts `children` into a queue. If an ACL prevents that, deletes the claim's contender.
    async fn order_or_leave(
        &self,
        session: &Session,
        parent: &str,
        children: Vec<String>,
        claim: &Claim,
    ) -> Result<Queue> {
        let ordered = self.order(&session.client, parent, children).await;
        if ordered.as_ref().is_err_and(|error| error.kind() == ErrorKind::Denied)
            && let Some(own) = session.contender(claim.id)
        {
            // The queue can only be sorted by reading its nodes, and an ACL denies that, so the claim can never be
            // granted. Delete its node. If that fails, a later sweep deletes it.
            drop(Box::pin(self.exit(&claim.name, &own.key)).await);
        }
        ordered
    }
}

/// Reserves room for a claim's node in the session's [path budget](super::path_budget).
fn reserve(session: &Session, claim: &Claim, prefix: &str) -> Result<()> {
    session.budget(|budget| budget.reserve(claim.id, prefix)).then_some(()).ok_or_else(session_full)
}

/// Returns the highest ancestor of the missing node `path` that is also missing, or `path` itself if its parent exists.
async fn first_missing<'a>(client: &Client, path: &'a str) -> &'a str {
    let mut missing = path;
    while let Some((above, _)) = missing.rsplit_once('/')
        && !above.is_empty()
        && matches!(client.check_stat(above).await, Ok(None))
    {
        missing = above;
    }
    missing
}
