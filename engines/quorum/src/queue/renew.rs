//! `refresh`. A hold is renewed only if a majority has kept it without interruption, which rules out a conflicting
//! holder in between. A renewal never recreates a claim or changes its token.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::engine::Standing;
use leasehold_core::{Batch, ClaimId, ClaimRef, Refresh, Result, Token};

use crate::queue::cleanup::{Leftover, Work};
use crate::queue::join::Phase;
use crate::state::shared::Shared;
use crate::voting::round::{PerNode, Round};
use crate::voting::tally::{self, Renewal};

/// A held claim to renew. `at` is its index in the caller's batch.
struct Item<'a> {
    at: usize,
    ask: &'a Refresh,
    token: Token,
    /// The claim's id on each node.
    keys: PerNode<ClaimRef>,
    /// The token that each node must report for its vote to count.
    node_tokens: PerNode<Token>,
}

impl Shared {
    /// Renews held claims in one round, and polls waiting claims concurrently.
    pub(crate) async fn refresh(self: &Arc<Self>, asks: &[Refresh]) -> Batch<Result<Standing>> {
        let mut answers: Batch<Option<Result<Standing>>> = asks.iter().map(|_| None).collect();
        let mut held: Batch<Item<'_>> = Batch::new();
        let mut waiting: Batch<usize> = Batch::new();
        for (at, ask) in asks.iter().enumerate() {
            let known = self.claims.with(ask.claim.id, |entry| {
                entry.until = entry.until.max(self.env.now() + ask.ttl);
                let keys = (0..self.nodes.len()).map(|node| entry.key(node)).collect();
                (Phase::of(entry), keys, entry.node_tokens.clone())
            });
            match known {
                Some((Phase::Held(token), keys, node_tokens)) => {
                    held.push(Item { at, ask, token, keys, node_tokens })
                }
                Some((Phase::Waits(..) | Phase::Fresh, ..)) => waiting.push(at),
                // An unknown claim is `Gone` too: only the `Quorum` that joined it has the per-node ids and tokens that
                // a renewal needs.
                Some((Phase::Leaving, ..)) | None => answers[at] = Some(Ok(Standing::Gone)),
            }
        }
        let polls = join_all(waiting.iter().map(|&at| self.poll_waiter(&asks[at].claim, asks[at].ttl)));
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

    pub(crate) async fn renew_one(self: &Arc<Self>, key: &ClaimRef, ttl: Duration) -> Result<Standing> {
        let ask = Refresh { claim: key.clone(), ttl, raise: None };
        let known = self.claims.with(key.id, |entry| {
            entry.until = entry.until.max(self.env.now() + ttl);
            let keys = (0..self.nodes.len()).map(|node| entry.key(node)).collect();
            (entry.accepted, keys, entry.node_tokens.clone())
        });
        let Some((Some(token), keys, node_tokens)) = known else { return Ok(Standing::Gone) };
        let mut answers = self.renew(&[Item { at: 0, ask: &ask, token, keys, node_tokens }]).await;
        answers.pop().expect("an answer for each")
    }

    /// Renews held claims with one batch for each node.
    async fn renew(self: &Arc<Self>, items: &[Item<'_>]) -> Batch<Result<Standing>> {
        let sent = self.env.now();
        let longest = items.iter().map(|item| item.ask.ttl).max().unwrap_or_default();
        let mut round = Round::new();
        let mut batch: Batch<Refresh> = Batch::with_capacity(items.len());
        for (node, asked) in self.nodes.iter().enumerate() {
            batch.clear();
            batch.extend(items.iter().map(|item| Refresh {
                claim: item.keys[node].clone(),
                ttl: item.ask.ttl,
                raise: None,
            }));
            round.ask(node, asked.engine.refresh(&batch));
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
            matches!(renewal, Renewal::Held(_)).then_some(item.ask.claim.id)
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
                    self.claims.with(item.ask.claim.id, |entry| entry.lost = true);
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

    /// Records a node's tokens for the claims whose renewal a majority has confirmed. The renewal proves that no
    /// conflicting claim has been held since the grant, so a node that granted the claim late can vote in later
    /// renewals.
    pub(crate) fn record_node_tokens(
        &self,
        node: usize,
        confirmed: &[Option<ClaimId>],
        answers: &[Result<Standing>],
    ) {
        for (claim, answer) in confirmed.iter().zip(answers) {
            if let (Some(claim), Ok(Standing::Held { token, .. })) = (claim, answer) {
                // The claim may have been released in the meantime.
                self.claims
                    .with(*claim, |entry| entry.node_tokens.get_mut(node).map(|expected| *expected = *token));
            }
        }
    }
}
