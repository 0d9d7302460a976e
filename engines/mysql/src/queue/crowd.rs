//! Keeps batches small, and saves calls of the general procedure, while the server is *crowded*. That state begins when a batch finds a
//! row locked, or several locks unexpectedly taken. It ends when a read finds nothing to save, or when nothing has confirmed it for a
//! while. ADR 11 gives the reasons.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use leasehold_core::Result;
use leasehold_core::claim::Manner;
use leasehold_core::kit::sql_table::Request;

use crate::connection::pool::Role;
use crate::queue::entry::{Entry, groups, items};
use crate::queue::state::{BATCH_MAX, Inner};
use crate::wire::item::Item;
use crate::wire::procedures::Status;
use crate::wire::survey;

/// A batch for fewer locks gains too little from a further round trip.
pub(super) const LOCKS_MIN: usize = 4;
/// How many claims fill a batch for a crowded server. A larger one keeps its rows locked for so long that other batches are repeated.
const CROWDED_BATCH_MAX: usize = 16;
/// How long one sign of a crowd counts. No read ends the state on a cluster, or for batches with few locks.
const CROWD_LASTS: Duration = Duration::from_secs(5);

impl Inner {
    pub(super) fn set_crowded(&self, is_crowded: bool) {
        let until = if is_crowded { (self.context.env.now() + CROWD_LASTS).as_nanos() } else { 0 };
        self.crowded_until.store(until, Relaxed);
    }

    fn is_crowded(&self) -> bool {
        self.context.env.now().as_nanos() < self.crowded_until.load(Relaxed)
    }

    /// How much of [`BATCH_MAX`] a request takes. Renewals stay small, because many of them cost the server little in one batch.
    pub(crate) fn size_in_batch(&self, request: &Request) -> usize {
        let is_limited = self.is_crowded() && !matches!(request, Request::Refresh(_));
        request.size() * if is_limited { BATCH_MAX / CROWDED_BATCH_MAX } else { 1 }
    }

    /// Whether these sorted entries are many, and go to a crowded server.
    pub(super) fn meets_crowd(&self, entries: &[&Entry<'_>]) -> bool {
        self.is_crowded() && groups(entries).len() >= LOCKS_MIN && self.fast_paths.are_on()
    }

    /// Answers the items that would change nothing: releases of claims that do not exist, and tries of held locks. For the other
    /// items, it corrects the guesses that choose their routes.
    pub(super) async fn answer_by_reading(self: &Arc<Self>, entries: &[&Entry<'_>]) -> Result<()> {
        let items = items(entries);
        let mut session = self.pool.session(Role::Main).await?;
        // A node may not have applied another node's release yet.
        if session.conn.in_cluster {
            session.put_back();
            return Ok(());
        }
        let result = self.context.timed("request", pin!(survey::read(&mut session.conn, &items))).await;
        let has_timed_out = result.is_err();
        let found = match self.finish_fast_path(session, result) {
            // Further requests would add load to a server that is already too slow.
            Err(error) if has_timed_out => return Err(error),
            // The read has changed nothing, so after any other failure the items go the general way at once.
            found => found.ok().flatten().unwrap_or_default(),
        };
        let would_fail = |(item, found): (&Item<'_>, &survey::Found)| {
            item.claim().is_some() && item.is_fast_path() && found.has_row
        };
        let saves_fast_path = self.has_fast_batches && items.iter().zip(&found).any(would_fail);
        let with_groups =
            groups(entries).into_iter().flat_map(|group| group.iter().map(move |entry| (entry, group)));
        for ((entry, group), found) in with_groups.zip(found) {
            let item = &entry.item;
            // The read does not show the effect of the batch's other items.
            let is_unknown = !found.is_in_row
                && !found.is_in_queue
                && group.iter().filter(|other| other.item.id() == item.id()).count() == 1;
            let may_be_freed = || group.iter().any(|other| matches!(other.item, Item::Leave(_)));
            match item {
                Item::Leave(leave) if is_unknown && leave.manner == Manner::Release => {
                    entry.settle(self.answer(item, Status::Missing));
                }
                Item::Try(claim)
                    if is_unknown && found.held_capacity == Some(claim.capacity) && !may_be_freed() =>
                {
                    entry.settle(self.answer(item, Status::Refused));
                }
                Item::Leave(_) => self.off_fast_path.set(item.name(), found.is_in_queue),
                Item::Join(_) | Item::Try(_) => self.contended.set(item.name(), found.has_row),
                Item::Refresh(_) => {}
            }
        }
        self.set_crowded(saves_fast_path || entries.iter().any(|entry| !entry.is_unanswered()));
        Ok(())
    }
}
