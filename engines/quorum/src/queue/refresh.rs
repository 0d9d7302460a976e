//! `refresh`: renews the claims that are held, and polls those that wait.

use std::sync::Arc;

use futures_util::future::join_all;
use leasehold_core::engine::Standing;
use leasehold_core::{Batch, Refresh, Result};

use crate::queue::renew::Item;
use crate::state::claims::Phase;
use crate::state::shared::Shared;

impl Shared {
    /// Renews held claims in one round, and polls waiting claims concurrently.
    pub(crate) async fn refresh(self: &Arc<Self>, claims: &[Refresh]) -> Batch<Result<Standing>> {
        let mut answers: Batch<Option<Result<Standing>>> = claims.iter().map(|_| None).collect();
        let mut held: Batch<Item<'_>> = Batch::new();
        let mut waiting: Batch<usize> = Batch::new();
        for (at, request) in claims.iter().enumerate() {
            let known = self.claims.with(request.claim.id, |entry| {
                entry.until = entry.until.max(self.env.now() + request.ttl);
                let keys = (0..self.nodes.len()).map(|node| entry.key(node)).collect();
                (Phase::of(entry), keys, entry.node_tokens.clone())
            });
            match known {
                Some((Phase::Held(token), keys, node_tokens)) => {
                    held.push(Item { at, request, token, keys, node_tokens })
                }
                Some((Phase::Waits(..) | Phase::Fresh, ..)) => waiting.push(at),
                // An unknown claim is `Gone` too: only the `Quorum` that joined it has the per-node ids and tokens that
                // a renewal needs.
                Some((Phase::Leaving, ..)) | None => answers[at] = Some(Ok(Standing::Gone)),
            }
        }
        let polls = join_all(waiting.iter().map(|&at| self.poll_waiter(&claims[at].claim, claims[at].ttl)));
        if held.is_empty() {
            for (at, answer) in waiting.iter().zip(polls.await) {
                answers[*at] = Some(answer);
            }
        } else {
            let (renewed, polled) = futures_util::future::join(self.renew(&held), polls).await;
            for (item, answer) in held.iter().zip(renewed) {
                answers[item.at] = Some(answer);
            }
            for (at, answer) in waiting.iter().zip(polled) {
                answers[*at] = Some(answer);
            }
        }
        answers.into_iter().map(|answer| answer.expect("each was one of those")).collect()
    }
}
