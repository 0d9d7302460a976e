//! Renews held claims. A renewal succeeds only if a majority has kept the claim without interruption, which rules out a
//! conflicting holder in between. A renewal never recreates a claim or changes its token.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::engine::Standing;
use leasehold_core::{Batch, ClaimId, ClaimRef, Refresh, Result, Token};

use crate::state::leftovers::{Leftover, Work};
use crate::state::node::PerNode;
use crate::state::shared::Shared;
use crate::voting::round::Round;
use crate::voting::tally::{self, Renewal};

/// A held claim to renew. `at` is its index in the caller's batch.
pub(super) struct Item<'a> {
    pub(super) at: usize,
    pub(super) request: &'a Refresh,
    pub(super) token: Token,
    /// The claim's id on each node.
    pub(super) keys: PerNode<ClaimRef>,
    /// The token that each node must report for its vote to count.
    pub(super) node_tokens: PerNode<Token>,
}

impl Shared {
    /// Renews one claim. Returns `Gone` if the claim is unknown or has never been held.
    pub(crate) async fn renew_one(self: &Arc<Self>, key: &ClaimRef, ttl: Duration) -> Result<Standing> {
        let request = Refresh { claim: key.clone(), ttl, raise: None };
        let known = self.claims.with(key.id, |entry| {
            entry.until = entry.until.max(self.env.now() + ttl);
            let keys = (0..self.nodes.len()).map(|node| entry.key(node)).collect();
            (entry.accepted, keys, entry.node_tokens.clone())
        });
        let Some((Some(token), keys, node_tokens)) = known else { return Ok(Standing::Gone) };
        let mut answers = self.renew(&[Item { at: 0, request: &request, token, keys, node_tokens }]).await;
        answers.pop().expect("an answer for each")
    }

    /// Renews held claims with one batch for each node.
    pub(super) async fn renew(self: &Arc<Self>, items: &[Item<'_>]) -> Batch<Result<Standing>> {
        let sent = self.env.now();
        let longest = items.iter().map(|item| item.request.ttl).max().unwrap_or_default();
        let mut round = Round::new();
        let mut batch: Batch<Refresh> = Batch::with_capacity(items.len());
        for (node, member) in self.nodes.iter().enumerate() {
            batch.clear();
            batch.extend(items.iter().map(|item| Refresh {
                claim: item.keys[node].clone(),
                ttl: item.request.ttl,
                raise: None,
            }));
            round.ask(node, member.engine.refresh(&batch));
        }
        let decided: Option<Batch<Renewal>> = round
            .until(self, self.config.node_timeout(longest), self.majority(), |round| {
                let settled = round.timed_out || round.is_answered();
                let decide = |(at, item): (usize, &Item<'_>)| {
                    tally::renewal(&tally::votes(round, at, self.nodes.len()), &item.node_tokens, settled)
                };
                items.iter().enumerate().map(decide).collect()
            })
            .await;
        let decided = decided.expect("when the time is up it is decided");
        let took = self.env.now().since(sent);
        let is_held = |(item, renewal): (&Item<'_>, &Renewal)| {
            matches!(renewal, Renewal::Held(_)).then_some(item.request.claim.id)
        };
        let confirmed: Batch<Option<ClaimId>> = items.iter().zip(&decided).map(is_held).collect();
        for call in &round.calls {
            self.record_node_tokens(call.node, &confirmed, &call.answers);
        }
        let mut answers = Batch::with_capacity(items.len());
        for (at, (item, renewal)) in items.iter().zip(decided).enumerate() {
            answers.push(match renewal {
                Renewal::Held(ttl) => {
                    Ok(Standing::Held { token: item.token, ttl: (self.config.rules.ttl)(ttl, took) })
                }
                Renewal::Unknown => Err(self.failure("refresh", "confirm the hold", &round, at)),
                Renewal::Gone => {
                    self.claims.with(item.request.claim.id, |entry| entry.lost = true);
                    Ok(Standing::Gone)
                }
            });
        }
        let until = self.env.now() + self.config.node_timeout(longest);
        let rest = round.calls.into_iter().filter_map(|call| {
            let work = Work::Refresh { confirmed: confirmed.clone(), reply: call.reply? };
            Some(Leftover { node: call.node, until, work })
        });
        self.leftovers.extend(rest);
        answers
    }
}
