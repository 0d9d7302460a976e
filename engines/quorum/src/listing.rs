//! `inspect`: merges the holders and waiters that the nodes report.
//!
//! A claim is reported as held if a majority has granted it, and otherwise as waiting. The order is that of the first
//! reachable node, which is where waiters queue. `inspect` returns an error if it cannot tell whether a claim is held
//! without the nodes that have not answered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use leasehold_core::engine::{ClaimView, Query, QueueView};

use leasehold_core::{Error, ErrorKind, ListingHandle, Name, Page, Result, Token};

use crate::state::claims::is_same;
use crate::state::node::PerNode;
use crate::state::shared::Shared;

/// How long to wait for a majority. It is generous, because a node may have many keys to scan.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A nominal TTL from which the node timeout is derived, because `inspect` has no TTL of its own. That timeout limits
/// the wait for the remaining nodes once the result is known.
const TTL: Duration = Duration::from_secs(30);

/// One claim as several nodes show it.
struct Merged {
    /// The view of the first node that has the claim.
    view: ClaimView,
    /// The token and the remaining TTL on each node that has granted the claim.
    held: PerNode<(Option<Token>, Duration)>,
}

impl Shared {
    pub(crate) async fn view(self: &Arc<Self>, query: Query, handle: Option<&ListingHandle>) -> Result<Page> {
        let mut asked: FuturesUnordered<_> = self
            .nodes
            .iter()
            .enumerate()
            .map(|(nth, node)| node.engine.inspect(query.clone(), handle).map(move |page| (nth, page)))
            .collect();
        let (mut pages, mut errors, mut merged) = (BTreeMap::new(), BTreeMap::new(), None);
        // After a majority has answered, wait for the full timeout only if the result depends on the other nodes.
        let mut until = self.env.now() + TIMEOUT;
        let mut short_deadline = until;
        while let Some(Some((nth, page))) = self.env.clock.in_time(until, asked.next()).await {
            match page {
                Ok(page) => drop(pages.insert(nth, page)),
                Err(error) => drop(errors.insert(nth, error)),
            }
            if pages.len() >= self.majority() {
                let unread = self.nodes.len() - pages.len();
                let page = merge(pages.values().cloned().collect(), query.limit, self.majority(), unread);
                short_deadline = short_deadline.min(self.env.now() + self.config.node_timeout(TTL));
                if page.is_ok() {
                    until = short_deadline;
                }
                merged = Some(page);
            }
        }
        let (read, all) = (pages.len(), self.nodes.len());
        let message = match merged {
            Some(Ok(page)) => return Ok(page),
            Some(Err(name)) => {
                format!("{read} of {all} nodes answer, and whether `{name}` is held depends on the others")
            }
            None => format!("{read} of {all} nodes answer, which is not a majority"),
        };
        let kind =
            errors.values().find(|error| !error.is_transient()).map_or(ErrorKind::Unavailable, Error::kind);
        let unread = self.nodes.iter().enumerate().filter(|(nth, _)| !pages.contains_key(nth));
        Err(unread.fold(Error::new(kind, "inspect", message), |error, (nth, node)| match errors.get(&nth) {
            Some(why) => error.with("node", format_args!("{}: {why}", node.label)).with_causes_of(why),
            None => error.with("node", format_args!("{}: no answer in time", node.label)),
        }))
    }
}

/// Merges the nodes' pages. Fails with the name of a lock whose state depends on the `unread` nodes.
fn merge(pages: Vec<Page>, limit: usize, majority: usize, unread: usize) -> std::result::Result<Page, Name> {
    // The nodes' pages may end at different lock names. Stop at the lowest of those, because later locks may be missing
    // from some pages.
    let complete_until = pages.iter().filter_map(|page| page.next.clone()).min();
    let incomplete = pages.iter().find_map(|page| page.incomplete);
    let mut by_name: BTreeMap<Name, Vec<QueueView>> = BTreeMap::new();
    for queue in pages.into_iter().flat_map(|page| page.queues) {
        if complete_until.as_ref().is_none_or(|end| queue.name <= *end) {
            by_name.entry(queue.name.clone()).or_default().push(queue);
        }
    }
    let more = complete_until.is_some() || by_name.len() > limit;
    let queues =
        by_name.into_iter().take(limit).map(|(name, views)| merge_queue(views, majority, unread).ok_or(name));
    let queues = queues.collect::<std::result::Result<Vec<_>, _>>()?;
    let next = queues.last().filter(|_| more).map(|queue| queue.name.clone()).or(complete_until);
    Ok(Page { queues, next, incomplete })
}

/// Merges the nodes' views of one lock's queue. `unread` is the number of nodes that did not answer. Returns `None` if
/// it is unknown whether some claim is held: for example, two of five nodes have granted it and one is unread.
fn merge_queue(views: Vec<QueueView>, majority: usize, unread: usize) -> Option<QueueView> {
    let (name, capacity) = (views[0].name.clone(), views[0].capacity);
    let mut merged: Vec<Merged> = Vec::new();
    for claim in views.into_iter().flat_map(|view| view.claims) {
        let held = claim.token.map(|token| (Some(token), claim.ttl_left));
        match merged.iter_mut().find(|known| is_same(known.view.id, claim.id)) {
            Some(known) => {
                known.held.extend(held);
                known.view.age = known.view.age.max(claim.age);
                known.view.revoked |= claim.revoked;
                known.view.minimum_hold |= claim.minimum_hold;
            }
            None => merged.push(Merged { view: claim, held: held.into_iter().collect() }),
        }
    }
    if merged.iter().any(|claim| claim.held.len() < majority && claim.held.len() + unread >= majority) {
        return None;
    }
    let claims = merged.into_iter().map(|Merged { mut view, mut held }| {
        if held.len() < majority {
            view.token = None;
            return view;
        }
        // Report the most common token, and the time until fewer than a majority have the claim.
        let most = |token: &Option<Token>| held.iter().filter(|(other, _)| other == token).count();
        view.token = held.iter().map(|(token, _)| *token).max_by_key(|token| (most(token), *token)).flatten();
        held.sort_unstable_by_key(|(_, left)| std::cmp::Reverse(*left));
        view.ttl_left = held[majority - 1].1;
        view
    });
    Some(QueueView { name, capacity, claims: claims.collect() })
}
