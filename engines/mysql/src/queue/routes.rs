//! Sends each item of a sorted batch by the cheapest route that can apply it.
//!
//! A route that cannot apply an item leaves it to the next, and so does one that
//! [fails](leasehold_core::kit::sql_table::fast_paths). If a route returns an error, all unanswered items fail with it.

use std::pin::pin;
use std::sync::Arc;

use leasehold_core::claim::Refresh;
use leasehold_core::{Claim, Result};

use crate::connection::pool::Role;
use crate::queue::crowd::LOCKS_MIN;
use crate::queue::entry::{Entry, fail, items, settle, sole, unanswered};
use crate::queue::state::Inner;
use crate::wire::fast_path;
use crate::wire::item::Item;
use crate::wire::procedures::{self, Status};

/// With at least this many distinct locks in a batch, one procedure call for all of them is cheaper than a call for each.
const BULK_MIN: usize = 8;

impl Inner {
    /// Runs the entries on this connection.
    pub(super) async fn route(self: &Arc<Self>, role: Role, entries: &[&Entry<'_>]) {
        let result = match role {
            Role::Main => self.first_routes(entries).await,
            Role::Second => self.retry_routes(entries).await,
        };
        if let Err(error) = result {
            fail(entries, &error);
        }
    }

    /// The routes of a first attempt. An entry whose row stays locked gets no answer.
    async fn first_routes(self: &Arc<Self>, entries: &[&Entry<'_>]) -> Result<()> {
        if !self.meets_crowd(entries) {
            self.bulk_routes(entries).await?;
        }
        // The attempt above may have revealed the crowd.
        if self.meets_crowd(&unanswered(entries)) {
            self.answer_by_reading(&unanswered(entries)).await?;
            self.bulk_routes(&unanswered(entries)).await?;
        }
        let rest = unanswered(entries);
        settle(&rest, self.call_procedure(&items(&rest)).await);
        Ok(())
    }

    /// The routes that serve many locks with a few statements. They take only entries that have their lock to themselves.
    async fn bulk_routes(self: &Arc<Self>, entries: &[&Entry<'_>]) -> Result<()> {
        let sole = sole(entries);
        let fast = self.for_fast_path(&sole);
        self.renew_in_bulk(Role::Main, &sole).await?;
        if self.take_and_release_in_bulk(&fast).await? {
            self.queue_in_bulk(&unanswered(&fast)).await?;
        }
        if unanswered(&fast).len() >= LOCKS_MIN {
            self.set_crowded(true);
        }
        Ok(())
    }

    /// The routes of a second attempt: for renewals whose first attempt is overdue, and for items whose rows were locked.
    async fn retry_routes(self: &Arc<Self>, entries: &[&Entry<'_>]) -> Result<()> {
        let began = self.context.env.now();
        self.renew_in_bulk(Role::Second, &sole(entries)).await?;
        self.retry(&unanswered(entries), began).await;
        Ok(())
    }

    /// Applies the renewals with `leasehold_renew`, if there are at least [`BULK_MIN`].
    ///
    /// If the call fails, these renewals go the general way at once, because repeating a renewal is harmless. They do not after a
    /// timeout, because that would add load to a server that is already too slow. The call is never paused, because a client with
    /// many locks could not renew them one by one after an outage.
    async fn renew_in_bulk(self: &Arc<Self>, role: Role, entries: &[&Entry<'_>]) -> Result<()> {
        let (entries, renewals): (Vec<&Entry<'_>>, Vec<&Refresh>) = entries
            .iter()
            .filter_map(|entry| match entry.item {
                Item::Refresh(renewal) => Some((*entry, renewal)),
                _ => None,
            })
            .unzip();
        if renewals.len() >= BULK_MIN {
            let mut session = self.pool.session(role).await?;
            let result =
                self.context.timed("request", pin!(procedures::renew(&mut session.conn, &renewals))).await?;
            self.settle_statuses(&entries, self.finish(session, Ok(result)).unwrap_or_default());
        }
        Ok(())
    }

    /// The entries that the fast path will probably apply, with the leaves first.
    fn for_fast_path<'e, 'a>(&self, entries: &[&'e Entry<'a>]) -> Vec<&'e Entry<'a>> {
        if !self.has_fast_batches || !self.fast_paths.are_on() {
            return Vec::new();
        }
        let mut fast: Vec<_> =
            entries.iter().copied().filter(|entry| self.suits_fast_path(&entry.item)).collect();
        fast.sort_by_key(|entry| entry.item.rank());
        fast
    }

    /// Sends the entries through the [fast path](fast_path). Returns `false` if that has failed.
    async fn take_and_release_in_bulk(self: &Arc<Self>, entries: &[&Entry<'_>]) -> Result<bool> {
        if entries.is_empty() {
            return Ok(true);
        }
        let (items, mut standings) = (items(entries), vec![None; entries.len()]);
        let mut session = self.pool.session(Role::Main).await?;
        let request = fast_path::run_many(&mut session.conn, &items, &self.alone, &mut standings);
        let result = self.context.timed("request", pin!(request)).await;
        for (entry, standing) in entries.iter().zip(standings) {
            entry.settle(standing.map(|standing| self.fast_answer(&entry.item, standing)));
        }
        Ok(self.finish_fast_path(session, result)?.is_some())
    }

    /// Queues joins that found their locks held with `leasehold_follow`, if at least [`BULK_MIN`] have the terms of the first.
    async fn queue_in_bulk(self: &Arc<Self>, entries: &[&Entry<'_>]) -> Result<()> {
        let Some(first) = entries.iter().find(|entry| matches!(entry.item, Item::Join(_))) else {
            return Ok(());
        };
        let (entries, claims): (Vec<&Entry<'_>>, Vec<&Claim>) = entries
            .iter()
            .filter(|entry| first.item.has_same_terms(&entry.item))
            .filter_map(|entry| Some((*entry, entry.item.claim()?)))
            .unzip();
        if claims.len() >= BULK_MIN {
            let mut session = self.pool.session(Role::Main).await?;
            let request = procedures::follow(&mut session.conn, self.context.peer(), &claims);
            let result = self.context.timed("request", pin!(request)).await;
            self.settle_statuses(&entries, self.finish_fast_path(session, result)?.unwrap_or_default());
        }
        Ok(())
    }

    fn settle_statuses(self: &Arc<Self>, entries: &[&Entry<'_>], statuses: Vec<Option<Status>>) {
        for (entry, status) in entries.iter().zip(statuses) {
            entry.settle(status.and_then(|status| self.answer(&entry.item, status)));
        }
    }

    /// Whether the item has a fast path, and its lock was uncontended last time.
    pub(super) fn seems_uncontended(&self, item: &Item<'_>) -> bool {
        item.is_fast_path() && !self.contended.has(item.name())
    }

    /// Whether the fast path will probably apply the item. A wrong guess costs a round trip.
    pub(super) fn suits_fast_path(&self, item: &Item<'_>) -> bool {
        match item {
            Item::Leave(_) => item.is_fast_path() && !self.off_fast_path.has(item.name()),
            _ => self.seems_uncontended(item),
        }
    }
}
