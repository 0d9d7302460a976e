//! Tests of a quorum over memory engines with injected faults.

use std::slice;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use faulty::{Fault, FaultyNode};
use futures_util::{FutureExt, StreamExt};
use leasehold_core::claim::{CAPACITY_MAX, Manner, Meta};
use leasehold_core::engine::{Hint, Left, Query, Refusal, Standing};
use leasehold_core::mark::Mark;
use leasehold_core::*;
use leasehold_testkit::time::{self, ManualClock};
use tokio::task::coop;

use super::*;
use crate::state::claims::id_of;

mod faulty;
mod queue;
mod renewals;
mod tries;

const TTL: Duration = Duration::from_secs(30);

struct Nodes {
    faulty_nodes: Vec<std::sync::Arc<FaultyNode>>,
    quorum: Quorum,
    env: Env,
}

impl Nodes {
    fn new(count: usize) -> Self {
        Self::with_order(count, Order::Together)
    }

    fn with_order(count: usize, order: Order) -> Self {
        Self::with_env(count, order, Env::system())
    }

    fn with_env(count: usize, order: Order, env: Env) -> Self {
        let faulty = || FaultyNode {
            memory: Mutex::new(Memory::new(env.clone())),
            fault: Mutex::new(Fault::Healthy),
            leaves: AtomicUsize::new(0),
            tries: AtomicUsize::new(0),
        };
        let faulty_nodes: Vec<_> = (0..count).map(|_| std::sync::Arc::new(faulty())).collect();
        let quorum = Self::quorum(&faulty_nodes, order, &env);
        Self { faulty_nodes, quorum, env }
    }

    /// Simulates another process that uses the same nodes.
    fn another(&self) -> Self {
        let quorum = Self::quorum(&self.faulty_nodes, Order::Together, &self.env);
        Self { faulty_nodes: self.faulty_nodes.clone(), quorum, env: self.env.clone() }
    }

    fn named(faulty_nodes: &[std::sync::Arc<FaultyNode>]) -> Vec<(String, std::sync::Arc<dyn Engine>)> {
        let named = faulty_nodes.iter().enumerate().map(|(at, faulty)| {
            let engine: std::sync::Arc<dyn Engine> = faulty.clone();
            (format!("n{at}"), engine)
        });
        named.collect()
    }

    fn quorum(faulty_nodes: &[std::sync::Arc<FaultyNode>], order: Order, env: &Env) -> Quorum {
        let config = Config::default().timeout(Duration::from_millis(30)).order(order);
        Quorum::spawn(Self::named(faulty_nodes), config, env.clone()).unwrap()
    }

    fn fault(&self, nodes: impl IntoIterator<Item = usize>, fault: Fault) {
        nodes.into_iter().for_each(|node| *self.faulty_nodes[node].fault.lock().unwrap() = fault);
    }

    /// Simulates a restart that loses the node's data.
    fn wipe(&self, node: usize) {
        *self.faulty_nodes[node].memory.lock().unwrap() = Memory::new(self.env.clone());
    }

    async fn join(&self, claim: &Claim) -> Result<Standing> {
        self.quorum.join(slice::from_ref(claim)).await.pop().unwrap()
    }

    async fn refresh(&self, claim: &Claim) -> Result<Standing> {
        let ask = Refresh { claim: claim.key(), ttl: claim.ttl, raise: None };
        self.quorum.refresh(&[ask]).await.pop().unwrap()
    }

    async fn leave(&self, claim: &Claim) -> Result<()> {
        let leave = Leave { claim: claim.key(), manner: Manner::Release };
        self.quorum.leave(&[leave]).await.pop().unwrap().map(drop)
    }

    async fn claims_at(&self, node: usize) -> usize {
        let page = self.faulty_nodes[node]
            .memory()
            .inspect(Query { limit: 9, ..Query::default() }, None)
            .await
            .unwrap();
        page.queues.iter().map(|queue| queue.claims.len()).sum()
    }

    /// Waits until a node has no claims.
    async fn emptied(&self, node: usize) {
        while self.claims_at(node).await > 0 {
            tokio::task::yield_now().await;
        }
    }
}

fn claim(id: u128) -> Claim {
    Claim {
        name: Name::new("m").unwrap(),
        id: ClaimId(id << 64),
        capacity: 1,
        weight: 1,
        ttl: TTL,
        at_least: Duration::ZERO,
        raise: None,
        meta: Meta::default(),
    }
}

fn token(standing: &Result<Standing>) -> Token {
    match standing {
        Ok(Standing::Held { token, .. }) => *token,
        other => panic!("it is held, not {other:?}"),
    }
}

fn waits(standing: &Result<Standing>) -> u32 {
    match standing {
        Ok(Standing::Queued { ahead, .. }) => *ahead,
        other => panic!("it waits, and is not {other:?}"),
    }
}

fn manual_env() -> (Arc<ManualClock>, Env) {
    let clock = Arc::new(ManualClock::new(Moment::BOOT + Duration::from_secs(1), 0));
    (Arc::clone(&clock), time::env(&clock))
}

#[tokio::test]
async fn an_uncontended_claim_gets_one_token_from_all_nodes() {
    let nodes = Nodes::new(5);
    let joined = nodes.quorum.join(&[claim(1)]).now_or_never().expect("memory answers at once");
    let first = token(&joined[0]);
    for faulty in &nodes.faulty_nodes {
        let page = faulty.memory().inspect(Query { limit: 1, ..Query::default() }, None).await.unwrap();
        assert_eq!(page.queues[0].claims[0].token, Some(first), "all nodes have accepted it");
    }
    assert_eq!(token(&nodes.refresh(&claim(1)).await), first);
    assert_eq!(token(&nodes.join(&claim(1)).await), first);
    nodes.leave(&claim(1)).await.unwrap();
    assert!(token(&nodes.join(&claim(2)).await) > first);
}

/// The test runs outside a worker thread, as `#[tokio::main]` does. There, tokio wakes a task with an exhausted budget
/// immediately, so a round that looped instead of yielding would never end.
#[tokio::test(flavor = "multi_thread")]
async fn a_round_yields_when_the_cooperative_budget_is_exhausted() {
    let nodes = Nodes::new(5);
    nodes.fault(0..5, Fault::Cooperative);
    while coop::has_budget_remaining() {
        coop::consume_budget().await;
    }
    token(&nodes.join(&claim(1)).await);
}

#[tokio::test]
async fn sequential_requests_wait_for_the_previous_node() {
    let nodes = Nodes::with_order(5, Order::OneByOne);
    let mut first = nodes.quorum.join(&[claim(1)]).now_or_never().expect("memory answers at once");
    let first = token(&first.pop().unwrap());
    for node in 0..5 {
        assert_eq!(nodes.claims_at(node).await, 1, "also the last one is asked");
    }
    assert_eq!(token(&nodes.refresh(&claim(1)).await), first);
    nodes.leave(&claim(1)).await.unwrap();

    nodes.fault([1], Fault::CutOff);
    let mut joining = nodes.quorum.join(&[claim(2)]);
    assert!((&mut joining).now_or_never().is_none());
    assert_eq!((nodes.claims_at(0).await, nodes.claims_at(2).await), (1, 0), "the second is waited for");
    assert!(token(&joining.await.pop().unwrap()) > first);
    assert_eq!(nodes.claims_at(4).await, 1);
    assert_eq!(waits(&nodes.join(&claim(3)).await), 1);
    nodes.leave(&claim(2)).await.unwrap();
    token(&nodes.refresh(&claim(3)).await);
}

#[tokio::test]
async fn failed_and_cancelled_sequential_joins_are_cleaned_up() {
    for fault in [Fault::CutOff, Fault::Mute] {
        let nodes = Nodes::with_order(5, Order::OneByOne);
        nodes.fault(1..4, fault);
        assert_eq!(nodes.join(&claim(1)).await.unwrap_err().kind(), ErrorKind::Unavailable);
        // Drop the join while it waits for the second node.
        let mut joining = nodes.quorum.join(&[claim(2)]);
        assert!((&mut joining).now_or_never().is_none());
        drop(joining);
        nodes.fault(1..4, Fault::Healthy);
        nodes.leave(&claim(2)).await.unwrap();
        for node in 0..5 {
            nodes.emptied(node).await;
        }
    }
}

#[tokio::test]
async fn releases_are_parallel_even_in_sequential_order() {
    let nodes = Nodes::with_order(3, Order::OneByOne);
    token(&nodes.join(&claim(1)).await);
    nodes.fault([1], Fault::CutOff);
    let mut leaving = nodes.quorum.leave(&[Leave { claim: claim(1).key(), manner: Manner::Release }]);
    assert!((&mut leaving).now_or_never().is_none(), "the second is waited for");
    assert_eq!([nodes.claims_at(0).await, nodes.claims_at(2).await], [0, 0]);
}

#[tokio::test]
async fn a_claim_released_during_a_round_is_removed_from_all_nodes() {
    let nodes = Nodes::with_order(5, Order::OneByOne);
    token(&nodes.join(&claim(1)).await);
    assert_eq!(waits(&nodes.join(&claim(2)).await), 1);
    let mut hints = nodes.quorum.watch(&claim(2).key());
    nodes.leave(&claim(1)).await.unwrap();
    assert_eq!(hints.next().await, Some(Hint::Look));
    // The claim is now the head, and its request to the first node stalls.
    nodes.fault([0], Fault::CutOff);
    let ask = Refresh { claim: claim(2).key(), ttl: TTL, raise: None };
    let mut asking = nodes.quorum.refresh(&[ask]);
    assert!((&mut asking).now_or_never().is_none());
    nodes.fault([0], Fault::Healthy);
    nodes.leave(&claim(2)).await.unwrap();
    // The joins reach the other nodes only now, after the release.
    assert_eq!(asking.await.pop().unwrap().unwrap(), Standing::Gone);
    for node in 0..5 {
        assert_eq!(nodes.claims_at(node).await, 0, "at node {node}");
    }
}

#[tokio::test]
async fn registers_that_differ_are_raised_to_one_token() {
    let nodes = Nodes::new(3);
    // Two nodes have different registers, both far ahead of the clock.
    for (node, above) in [(0, 5_000_000_000_000_000), (1, 6_000_000_000_000_000)] {
        let other = Claim { raise: Token::new(above), name: Name::new("other").unwrap(), ..claim(9) };
        nodes.faulty_nodes[node].memory().join(&[other]).await.pop().unwrap().unwrap();
    }
    let held = token(&nodes.join(&claim(1)).await);
    assert!(held.get() > 6_000_000_000_000_000);
    assert_eq!(token(&nodes.refresh(&claim(1)).await), held);
}

#[tokio::test]
async fn locking_tolerates_the_failure_of_a_minority() {
    for fault in [Fault::Down, Fault::CutOff, Fault::Mute] {
        let nodes = Nodes::new(5);
        nodes.fault([0, 4], fault);
        let first = token(&nodes.join(&claim(1)).await);
        assert_eq!(waits(&nodes.join(&claim(2)).await), 1);
        assert_eq!(token(&nodes.refresh(&claim(1)).await), first);
        nodes.leave(&claim(1)).await.unwrap();
        assert!(token(&nodes.refresh(&claim(2)).await) > first, "{fault:?}");
    }
}

#[tokio::test]
async fn a_join_without_a_majority_fails_and_is_cleaned_up() {
    for fault in [Fault::Down, Fault::CutOff, Fault::Mute] {
        let nodes = Nodes::new(5);
        nodes.fault(2..5, fault);
        let error = nodes.join(&claim(1)).await.unwrap_err();
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown));
        nodes.fault(2..5, Fault::Healthy);
        // The cleanup task retries the leave on nodes whose outcome is unknown.
        for node in 0..5 {
            nodes.emptied(node).await;
        }
    }
}

#[tokio::test]
async fn failed_releases_are_retried_in_growing_batches() {
    let (clock, env) = manual_env();
    let nodes = Nodes::with_env(3, Order::Together, env);
    let claims = [1, 2, 3, 4, 5].map(|id| Claim { name: Name::new(&format!("m{id}")).unwrap(), ..claim(id) });
    for claim in &claims {
        token(&nodes.join(claim).await);
    }
    nodes.fault([2], Fault::Down);
    for claim in &claims {
        nodes.leave(claim).await.unwrap();
    }
    for _ in 0..9 {
        clock.tick().await;
    }
    nodes.fault([2], Fault::Healthy);
    assert_eq!(nodes.claims_at(2).await, 5);
    let before = nodes.faulty_nodes[2].leaves.load(Ordering::Relaxed);
    clock.tick().await;
    assert_eq!(nodes.claims_at(2).await, 0);
    assert_eq!(nodes.faulty_nodes[2].leaves.load(Ordering::Relaxed) - before, 3);
}

#[tokio::test]
async fn a_release_without_a_majority_fails_and_is_retried() {
    let nodes = Nodes::new(5);
    let other = nodes.another();
    // The release fails on three nodes, which keep the claim until it is retried.
    let first = token(&nodes.join(&claim(1)).await);
    nodes.fault(0..3, Fault::Down);
    assert!(nodes.leave(&claim(1)).await.is_err(), "no majority has confirmed");
    nodes.fault(0..3, Fault::Healthy);
    let mut standing = other.join(&claim(2)).await;
    while !matches!(standing, Ok(Standing::Held { .. })) {
        waits(&standing);
        tokio::task::yield_now().await;
        standing = other.refresh(&claim(2)).await;
    }
    assert!(token(&standing) > first);
}

#[tokio::test]
async fn unsupported_claims_are_refused_before_anything_is_sent() {
    let nodes = Nodes::new(3);
    let refused = [
        Claim { capacity: 2, ..claim(1) },
        Claim { capacity: CAPACITY_MAX, weight: 2, ..claim(2) },
        Claim { at_least: TTL, ..claim(3) },
    ];
    let mut said = Vec::new();
    for claim in &refused {
        let error = nodes.join(claim).await.unwrap_err();
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unsupported, Outcome::NotApplied));
        said.push(error.to_string());
    }
    insta::assert_debug_snapshot!(said);
    assert_eq!(nodes.claims_at(0).await, 0);
}

#[tokio::test]
async fn an_error_has_the_causes_of_the_nodes_errors() {
    let nodes = Nodes::new(3);
    nodes.fault(0..2, Fault::SlowDns);
    assert!(nodes.join(&claim(1)).await.unwrap_err().has_mark(Mark::SlowDns));
    assert!(nodes.quorum.inspect(Query::default(), None).await.unwrap_err().has_mark(Mark::SlowDns));
    nodes.fault(0..2, Fault::Down);
    assert!(!nodes.join(&claim(2)).await.unwrap_err().has_mark(Mark::SlowDns));
}

#[tokio::test]
async fn inspect_shows_a_claim_as_held_only_with_a_majority() {
    let nodes = Nodes::new(3);
    let held = token(&nodes.join(&claim(1)).await);
    nodes.join(&claim(2)).await.unwrap();
    // A claim with one vote of three is not a holder.
    nodes.faulty_nodes[2].memory().join(&[Claim { name: Name::new("a").unwrap(), ..claim(3) }]).await;
    let page = nodes.quorum.inspect(Query { limit: 9, ..Query::default() }, None).await.unwrap();
    let shown: Vec<_> =
        page.queues.iter().flat_map(|q| &q.claims).map(|claim| (claim.id.0 >> 64, claim.token)).collect();
    assert_eq!(shown, [(3, None), (1, Some(held)), (2, None)]);
    // An operator evicts the holder from another process.
    let leave = Leave { claim: claim(1).key(), manner: Manner::Evict };
    nodes.another().quorum.leave(&[leave]).await.pop().unwrap().unwrap();
    assert_eq!(nodes.refresh(&claim(1)).await.unwrap(), Standing::Gone);
    token(&nodes.refresh(&claim(2)).await);
    nodes.fault(0..3, Fault::Healthy);
}

#[tokio::test]
async fn inspect_waits_long_for_a_majority_and_briefly_for_the_rest() {
    for (cut_off, seconds, shown) in [(1, 1, true), (2, 10, false)] {
        let (clock, env) = manual_env();
        let nodes = Nodes::with_env(3, Order::Together, env);
        nodes.fault(0..cut_off, Fault::CutOff);
        let mut page = nodes.quorum.inspect(Query::default(), None);
        for _ in 0..seconds {
            assert!((&mut page).now_or_never().is_none());
            clock.tick().await;
        }
        assert_eq!(page.now_or_never().map(|page| page.is_ok()), Some(shown));
    }
}

#[tokio::test]
async fn the_cleanup_task_ends_when_the_quorum_is_dropped() {
    let nodes = Nodes::new(3);
    let (quorum, tail) =
        Quorum::new(Nodes::named(&nodes.faulty_nodes), Config::default(), Env::system()).unwrap();
    let running = tokio::spawn(tail.run());
    quorum.join(&[claim(1)]).await;
    quorum.leave(&[Leave { claim: claim(1).key(), manner: Manner::Release }]).await;
    drop(quorum);
    running.await.unwrap();
}

#[tokio::test]
async fn a_release_reports_missing_only_if_a_majority_does() {
    for (wiped, last, expected) in [
        (3..5, Fault::Healthy, Left::Done),
        (2..5, Fault::Down, Left::Done),
        (2..5, Fault::Healthy, Left::Missing),
        (2..5, Fault::SlowToLeave, Left::Missing),
    ] {
        let nodes = Nodes::new(5);
        token(&nodes.join(&claim(1)).await);
        wiped.clone().for_each(|node| nodes.wipe(node));
        nodes.fault([4], last);
        let left = nodes.quorum.leave(&[claim(1).into_leave()]).await.remove(0).unwrap();
        assert_eq!(left, expected, "{wiped:?} {last:?}");
    }
}

#[tokio::test]
async fn withdrawals_that_fail_are_not_remembered_for_their_ttl() {
    let (clock, env) = manual_env();
    let nodes = Nodes::with_env(3, Order::Together, env);
    nodes.fault(0..3, Fault::Down);
    let failed = Claim { ttl: TTL * 100, ..claim(1) };
    nodes.join(&failed).await.unwrap_err();
    nodes.leave(&failed).await.unwrap_err();
    clock.advance(TTL * 2);
    for id in 0..=crate::state::claims::SWEEP_MIN {
        nodes.join(&claim(2 + id as u128)).await.unwrap_err();
    }
    assert!(nodes.quorum.shared().claims.with(failed.id, |_| ()).is_none());
}
