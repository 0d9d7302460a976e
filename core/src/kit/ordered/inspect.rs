//! `inspect`: reads queues from the store and builds a page of holders and waiters.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;

use crate::claim::ClaimId;
use crate::engine::{ClaimView, ListingHandle, Page, Query, QueueView};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::listing::{kept_names, page_names};
use crate::kit::ordered::Inner;
use crate::kit::ordered::store::{Contender, Key, Queue, Store};
use crate::name::Name;

/// The id that inspection shows for a contender that is not a readable claim.
const FOREIGN: ClaimId = ClaimId(0);
/// How many queues are read at a time.
const QUEUES_AT_A_TIME: usize = 16;

pub(super) async fn page<S: Store>(
    inner: Arc<Inner<S>>,
    query: Query,
    handle: Option<ListingHandle>,
) -> Result<Page> {
    let find = async |count| inner.store.names(&query.prefix, query.after.as_ref(), count).await;
    let (names, next) = match &handle {
        Some(handle) => kept_names(handle, &inner, &query, query.limit, find(usize::MAX)).await?,
        None => page_names(&query, query.limit, find(query.limit.saturating_add(1))).await?,
    };
    let reads: Vec<_> = stream::iter(names)
        .map(|name| async { (inner.read_described(&name).await, name) })
        .buffered(QUEUES_AT_A_TIME)
        .collect()
        .await;
    let wall = inner.env.clock.wall_micros();
    let mut queues = Vec::with_capacity(reads.len());
    for (queue, name) in reads {
        match queue {
            Ok(queue) => queues.extend(view(queue, name, wall)),
            // A listing skips a key that is not a lock. A query for that name reports the error.
            Err(error) if error.kind() == ErrorKind::Refused && query.first().is_none() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Page { queues, next, incomplete: None })
}

impl<S: Store> Inner<S> {
    /// Reads a queue with the details of other clients' contenders.
    async fn read_described(&self, name: &Name) -> Result<Queue> {
        let queue = self.store.line(name).await?;
        self.store.describe(queue).await
    }

    /// The key of a claim's contender; `None` if the queue has none.
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if the contender is there but cannot be read as a claim. It may still hold the lock.
    pub(super) async fn find_readable(&self, name: &Name, id: ClaimId) -> Result<Option<Key>> {
        let queue = self.store.line(name).await?;
        let listed = queue.key_of(id);
        let queue = self.store.describe(queue).await?;
        if let Some(key) = queue.key_of(id) {
            return Ok(Some(key));
        }
        let is_target = |c: &&Contender| c.id.is_none() && (id == FOREIGN || listed.as_ref() == Some(&c.key));
        let Some(unreadable) = queue.contenders.iter().find(is_target) else { return Ok(None) };
        let message = format!(
            "`{}` is not a leasehold claim that this client can read, so it was left unchanged; connect as a user that \
             may read it, or end it with the program that created it",
            unreadable.key
        );
        Err(Error::new(ErrorKind::Refused, "unlock", message).with("lock", name))
    }
}

/// Returns `None` for an empty queue.
fn view(queue: Queue, name: Name, wall: u64) -> Option<QueueView> {
    // Other programs' contenders have no capacity, so a queue with only those is shown as a mutex.
    let capacity = queue.contenders.iter().find(|c| c.id.is_some()).map_or(1, |c| c.capacity);
    let mut taken = 0;
    let claims: Vec<_> = queue
        .contenders
        .into_iter()
        .map(|contender| {
            taken += u64::from(contender.weight.min(capacity));
            claim(contender, taken <= u64::from(capacity), wall)
        })
        .collect();
    (!claims.is_empty()).then_some(QueueView { name, capacity, claims })
}

fn claim(contender: Contender, fits: bool, wall: u64) -> ClaimView {
    ClaimView {
        id: contender.id.unwrap_or(FOREIGN),
        weight: contender.weight,
        token: contender.token.filter(|_| fits),
        age: Duration::from_micros(contender.since.map_or(0, |since| wall.saturating_sub(since))),
        ttl_left: contender.ttl.unwrap_or_default(),
        revoked: contender.revoked,
        minimum_hold: false,
        is_overdue: false,
        meta: contender.meta,
    }
}
