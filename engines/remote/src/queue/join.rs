//! `join`, `try_claim` and `refresh`.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use leasehold_core::engine::Answers;
use leasehold_core::engine::Refusal;
use leasehold_core::{Batch, Claim, ClaimRef, Outcome, Refresh, Reply, Result, Standing, Token};

use super::homes::SLOW_JOIN;
use super::request::{ClaimResult, FIRST_TTL, Item, Request, is_long};
use crate::error;
use crate::service::Service;
use crate::wire::{self, Code, State};

impl Service {
    pub(crate) fn join(self: &Arc<Self>, claims: &[Claim], is_try: bool) -> Reply<Standing> {
        let items: Vec<Item> = claims.iter().map(|claim| self.join_item(claim, is_try)).collect();
        let releases: Vec<_> =
            claims.iter().filter_map(|claim| self.releases.before(claim, self.env())).collect();
        let lease = |claim: &Claim| Refresh { claim: claim.key(), ttl: claim.ttl, raise: None };
        let (service, leases) = (Arc::clone(self), claims.iter().map(lease).collect::<Vec<_>>());
        self.spawn("join", claims.len(), async move {
            for release in releases {
                release.await;
            }
            let keys: Vec<&ClaimRef> = leases.iter().map(|lease| &lease.claim).collect();
            let resent = AtomicBool::new(false);
            let answers = service.send_joins(items, &keys, &resent).await;
            let resent = resent.into_inner();
            let answers = answers.into_iter().zip(&leases).map(|(answer, Refresh { claim, .. })| {
                if answer.as_ref().is_err_and(|error| error.outcome() == Outcome::NotApplied) {
                    service.claims.not_joined(claim);
                }
                if resent {
                    service.claims.keep(claim, service.env().now());
                }
                service.standing("join", claim, answer)
            });
            let mut answers: Batch<_> = answers.collect();
            if leases.iter().any(|lease| is_long(lease.ttl)) {
                Box::pin(service.extend_first(&leases, &mut answers)).await;
            }
            Answers { results: answers, resent }
        })
    }

    /// Sends joins. On some engines, a claim is bound to the replica that it joins through. If such a `join` fails and is known
    /// to have had no effect, the claim is retried at the replica that `replace_home` has found instead.
    async fn send_joins(
        self: &Arc<Self>,
        mut items: Vec<Item>,
        claims: &[&ClaimRef],
        resent: &AtomicBool,
    ) -> Vec<ClaimResult> {
        let mut answers = self.send(&items, resent).await;
        for _ in 1..self.transport.addresses.len() {
            let (until, mut moved) = (self.env().now() + SLOW_JOIN, Vec::new());
            for (index, item) in items.iter_mut().enumerate() {
                let (Ok((home, Request::Join(join) | Request::Try(join))), Err(error)) =
                    (&mut *item, &answers[index])
                else {
                    continue;
                };
                if home.home.is_empty() || error.outcome() != Outcome::NotApplied || error::is_refusal(error)
                {
                    continue;
                }
                drop(self.env().clock.in_time(until, home.replacing.lock()).await);
                if let Ok((next, _)) = self.replica_for(&claims[index].name)
                    && next.home != home.home
                    && self.claims.relocate(claims[index], &next)
                {
                    join.home.clone_from(&next.home);
                    *home = next;
                    moved.push((index, item.clone()));
                }
            }
            if moved.is_empty() {
                break;
            }
            let (indices, again): (Vec<usize>, Vec<Item>) = moved.into_iter().unzip();
            for (index, answer) in indices.into_iter().zip(Box::pin(self.send(&again, resent)).await) {
                answers[index] = answer;
            }
        }
        answers
    }

    /// If a `join` was granted a shorter first lease than its claim's TTL, this refreshes the claim to extend the lease to the
    /// full TTL. If that refresh fails, the claim keeps its first lease.
    async fn extend_first(self: &Arc<Self>, leases: &[Refresh], answers: &mut [Result<Standing>]) {
        let is_short = |(lease, answer): &(&Refresh, &mut Result<Standing>)| matches!(answer, Ok(Standing::Held { ttl, .. }) if *ttl < lease.ttl);
        let (leases, answers): (Vec<_>, Vec<_>) =
            leases.iter().zip(answers).filter(is_short).map(|(item, answer)| (item.clone(), answer)).unzip();
        let renewed = self.env().clock.in_time(self.env().now() + FIRST_TTL / 2, self.refresh(&leases)).await;
        for (answer, renewed) in answers.into_iter().zip(renewed.unwrap_or_default()) {
            if renewed.is_ok() {
                *answer = renewed;
            }
        }
    }

    fn join_item(&self, claim: &Claim, is_try: bool) -> Item {
        // Fencing is declared whenever the route requires it. That is correct because the client has already rejected the claim
        // if the caller did not declare fencing.
        let (current, fenced) = self.replica_for(&claim.name)?;
        let replica = self.claims.joining(claim, current, self.env().now());
        let join = wire::Join {
            name: claim.name.to_string(),
            key: claim.id.to_string(),
            home: replica.home.clone(),
            capacity: claim.capacity,
            weight: claim.weight,
            ttl_ms: millis_up(claim.ttl),
            at_least_ms: millis_up(claim.at_least),
            owner: claim.meta.owner.to_string(),
            payload: claim.meta.payload.as_deref().map(str::to_owned),
            fenced,
        };
        Ok((replica, if is_try { Request::Try(join) } else { Request::Join(join) }))
    }

    pub(crate) fn refresh(self: &Arc<Self>, leases: &[Refresh]) -> Reply<Standing> {
        let now = self.env().now();
        let item = |Refresh { claim, ttl, .. }: &Refresh| {
            let known = self.claims.refreshing(claim, *ttl, now);
            let (replica, token) = known.unwrap_or_else(|| (Arc::clone(&self.any), None));
            let (name, key, home) = (claim.name.to_string(), claim.id.to_string(), replica.home.clone());
            let body = wire::Refresh { name, key, home, ttl_ms: millis_up(*ttl) };
            Ok((replica, Request::Refresh { body, token }))
        };
        let items: Vec<Item> = leases.iter().map(item).collect();
        let (service, leases) = (Arc::clone(self), leases.to_vec());
        self.spawn("refresh", leases.len(), async move {
            let answers = service.send(&items, &AtomicBool::default()).await.into_iter().zip(&leases);
            answers
                .map(|(answer, lease)| service.standing("refresh", &lease.claim, answer))
                .collect::<Batch<_>>()
                .into()
        })
    }

    fn standing(&self, operation: &'static str, claim: &ClaimRef, answer: ClaimResult) -> Result<Standing> {
        let (id, standing) = match answer? {
            State::Held { id, token, ttl_ms } => {
                let token = Token::new(token)
                    .ok_or_else(|| error::malformed(operation, "an invalid fencing token"))?;
                self.claims.set_token(claim, Some(token));
                (id, Standing::Held { token, ttl: Duration::from_millis(ttl_ms) })
            }
            State::Queued { id, ahead, ttl_ms, look_again_ms } => {
                let [ttl, look_again] = [ttl_ms, look_again_ms].map(Duration::from_millis);
                (id, Standing::Queued { ahead, ttl, look_again })
            }
            State::Capacity { current } => return Ok(Standing::Refused(Refusal::Capacity { current })),
            State::QueueFull { max } => return Ok(Standing::Refused(Refusal::QueueFull { max })),
            State::Gone => {
                self.claims.set_token(claim, None);
                return Ok(Standing::Gone);
            }
            State::Error { error } if error.code == Code::Busy => {
                self.claims.left(claim, self.env().now());
                return Ok(Standing::Refused(Refusal::Busy));
            }
            State::Error { error } => return Err(error.into_error(operation)),
        };
        let id = id.parse().map_err(|_| error::malformed(operation, "an invalid claim id"))?;
        Ok(if self.claims.confirm(claim, id) { standing } else { Standing::Gone })
    }
}

/// Rounds up, because the service must keep a claim for at least as long as was asked.
fn millis_up(span: Duration) -> u64 {
    wire::millis(span.saturating_add(Duration::from_nanos(999_999)))
}
