use std::slice;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use leasehold_core::claim::{CAPACITY_MAX, Manner, Meta};
use leasehold_core::engine::{Hint, Left, Query, Refusal, Standing};
use leasehold_core::*;
use leasehold_testkit::time::{self, ManualClock};
use tokio::task::coop;

use super::*;
use crate::claims::id_of;

mod faulty;
mod tries;

use faulty::{Fault, FaultyNode};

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

    /// Another process on the same nodes.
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
        self.quorum.leave(&[leave]).await.pop().unwrap()
    }

    async fn claims_at(&self, node: usize) -> usize {
        let page =
            self.faulty_nodes[node].memory().inspect(Query { limit: 9, ..Query::default() }).await.unwrap();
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
async fn an_uncontended_claim_is_granted_at_once_with_one_token_on_all_nodes() {
    let nodes = Nodes::new(5);
    let joined = nodes.quorum.join(&[claim(1)]).now_or_never().expect("memory answers at once");
    let first = token(&joined[0]);
    for faulty in &nodes.faulty_nodes {
        let page = faulty.memory().inspect(Query { limit: 1, ..Query::default() }).await.unwrap();
        assert_eq!(page.queues[0].claims[0].token, Some(first), "all nodes have accepted it");
    }
    assert_eq!(token(&nodes.refresh(&claim(1)).await), first);
    assert_eq!(token(&nodes.join(&claim(1)).await), first);
    nodes.leave(&claim(1)).await.unwrap();
    assert!(token(&nodes.join(&claim(2)).await) > first);
}

/// Runs outside a worker thread, as `#[tokio::main]` does. There, an exhausted budget wakes the task immediately.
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
async fn without_a_majority_nothing_is_held_and_nothing_is_left_behind() {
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
async fn failed_releases_are_retried_in_one_batch() {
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
    assert_eq!(nodes.faulty_nodes[2].leaves.load(Ordering::Relaxed) - before, 1);
}

#[tokio::test]
async fn a_hold_is_renewed_only_while_a_majority_has_it() {
    let nodes = Nodes::new(5);
    let first = token(&nodes.join(&claim(1)).await);
    nodes.wipe(0);
    nodes.wipe(3);
    assert_eq!(token(&nodes.refresh(&claim(1)).await), first);
    nodes.fault([1], Fault::Down);
    let error = nodes.refresh(&claim(1)).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "the node that is down may still have it");
    nodes.fault([1], Fault::Healthy);
    assert_eq!(token(&nodes.refresh(&claim(1)).await), first);
    nodes.wipe(4);
    assert_eq!(nodes.refresh(&claim(1)).await.unwrap(), Standing::Gone);
    nodes.leave(&claim(1)).await.unwrap();
    for node in 0..5 {
        nodes.emptied(node).await;
    }
}

#[tokio::test]
async fn a_partly_revoked_hold_excludes_others_until_it_is_released() {
    let nodes = Nodes::new(3);
    let other = nodes.another();
    nodes.fault([0], Fault::Down);
    let first = token(&nodes.join(&claim(1)).await);
    nodes.fault([0], Fault::Healthy);
    nodes.fault([2], Fault::Down);
    other.quorum.leave(&[Leave { claim: claim(1).key(), manner: Manner::Revoke }]).await.remove(0).unwrap();
    nodes.fault([2], Fault::Healthy);
    // The node that still has the claim answers before the loss is decided.
    nodes.fault([1], Fault::SecondPoll);
    assert_eq!(nodes.refresh(&claim(1)).await.unwrap(), Standing::Gone);
    nodes.fault([1], Fault::Healthy);
    waits(&other.join(&claim(2)).await);
    nodes.leave(&claim(1)).await.unwrap();
    assert!(token(&other.refresh(&claim(2)).await) > first);
}

#[tokio::test]
async fn a_revoked_hold_stays_until_it_expires_on_a_node_that_never_answered_its_join() {
    let (clock, env) = manual_env();
    let nodes = Nodes::with_env(3, Order::Together, env);
    nodes.fault([2], Fault::Mute);
    token(&nodes.join(&claim(1)).await);
    nodes.fault([2], Fault::Healthy);
    clock.tick().await;
    clock.advance(TTL / 2);
    token(&nodes.refresh(&claim(1)).await);
    nodes.quorum.leave(&[Leave { claim: claim(1).key(), manner: Manner::Revoke }]).await.remove(0).unwrap();
    assert_eq!(nodes.refresh(&claim(1)).await.unwrap(), Standing::Gone);
    // Node 2 keeps the claim when the unanswered join times out (first pass), and drops it when the renewed lease
    // ends (second pass).
    for claims in [1, 0] {
        clock.advance(TTL / 2);
        clock.tick().await;
        assert_eq!(nodes.claims_at(2).await, claims);
    }
}

#[tokio::test]
async fn delayed_joins_do_not_revive_a_hold_after_another_holder() {
    let nodes = Nodes::new(5);
    nodes.fault([3, 4], Fault::CutOff);
    let stale = token(&nodes.join(&claim(1)).await);
    nodes.fault([3, 4], Fault::Healthy);
    nodes.wipe(0);
    nodes.wipe(1);
    let other = nodes.another();
    assert!(token(&other.join(&claim(2)).await) > stale);
    other.leave(&claim(2)).await.unwrap();
    // The first holder's delayed joins arrive now.
    for node in [3, 4] {
        let late = Claim { raise: Some(stale), ..claim(1) };
        token(&nodes.faulty_nodes[node].memory().join(&[late]).await.pop().unwrap());
    }
    let error = nodes.refresh(&claim(1)).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "only the third node still has what was held");
    assert_eq!(error.to_string(), "fewer than 3 of 5 nodes confirm the hold");
}

#[tokio::test]
async fn a_late_grant_counts_after_the_next_renewal() {
    // The last two nodes answer either before or after the round is decided.
    for fault in [Fault::Healthy, Fault::SecondPoll] {
        let nodes = Nodes::new(5);
        let (quorum, tail) =
            Quorum::new(Nodes::named(&nodes.faulty_nodes), Config::default(), Env::system()).unwrap();
        for node in [3, 4] {
            nodes.faulty_nodes[node].memory().join(&[claim(2)]).await;
        }
        let held = token(&quorum.join(&[claim(1)]).await.pop().unwrap());
        for node in [3, 4] {
            let leave = Leave { claim: claim(2).key(), manner: Manner::Evict };
            nodes.faulty_nodes[node].memory().leave(&[leave]).await;
        }
        nodes.fault([3, 4], fault);
        let renewal = Refresh { claim: claim(1).key(), ttl: TTL, raise: None };
        assert_eq!(token(&quorum.refresh(slice::from_ref(&renewal)).await.pop().unwrap()), held);
        let shared = std::sync::Arc::clone(&tail.shared);
        drop(quorum);
        tail.run().await;
        nodes.wipe(0);
        nodes.wipe(1);
        assert_eq!(token(&shared.refresh(&[renewal]).await.pop().unwrap()), held, "{fault:?}");
    }
}

#[tokio::test]
async fn a_late_grant_outlasts_the_ttl_of_a_waiter() {
    // The last node answers either before or after the round is decided.
    for fault in [Fault::Healthy, Fault::SecondPoll] {
        let (clock, env) = manual_env();
        let nodes = Nodes::with_env(3, Order::Together, env);
        nodes.faulty_nodes[2].memory().join(&[claim(2)]).await;
        nodes.fault([2], fault);
        token(&nodes.join(&claim(1)).await);
        nodes.fault([2], Fault::Healthy);
        // The claim that blocks the holder on that node leaves after four seconds.
        for second in 0..9 {
            clock.tick().await;
            if second == 3 {
                let leave = Leave { claim: claim(2).key(), manner: Manner::Evict };
                nodes.faulty_nodes[2].memory().leave(&[leave]).await;
            }
        }
        assert_eq!(nodes.claims_at(2).await, 1, "{fault:?}");
        nodes.leave(&claim(1)).await.unwrap();
        for _ in 0..3 {
            clock.tick().await;
        }
        assert_eq!(nodes.claims_at(2).await, 0, "nothing is brought back");
    }
}

#[tokio::test]
async fn the_cleanup_task_completes_a_slow_nodes_renewal() {
    let nodes = Nodes::new(3);
    let (quorum, tail) =
        Quorum::new(Nodes::named(&nodes.faulty_nodes), Config::default(), Env::system()).unwrap();
    quorum.join(&[claim(1)]).await;
    nodes.fault([2], Fault::SecondPoll);
    let longer = Refresh { claim: claim(1).key(), ttl: TTL * 10, raise: None };
    quorum.refresh(&[longer]).await;
    drop(quorum);
    tail.run().await;
    let page = nodes.faulty_nodes[2].memory().inspect(Query { limit: 1, ..Query::default() }).await.unwrap();
    assert!(page.queues[0].claims[0].ttl_left > TTL);
}

/// The process may exit right after the leave, so the cleanup task must have nothing left to send.
#[tokio::test]
async fn a_claim_reported_as_queued_has_no_join_in_flight() {
    let nodes = Nodes::new(3);
    token(&nodes.join(&claim(1)).await);
    let (_clock, env) = manual_env();
    let (quorum, tail) = Quorum::new(Nodes::named(&nodes.faulty_nodes), Config::default(), env).unwrap();
    nodes.fault([2], Fault::SecondPoll);
    waits(&quorum.join(&[claim(2)]).await[0]);
    quorum.leave(&[Leave { claim: claim(2).key(), manner: Manner::Release }]).await[0].clone().unwrap();
    nodes.fault([2], Fault::CutOff);
    tail.run().now_or_never();
    assert_eq!(nodes.claims_at(2).await, 1);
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
async fn waiters_queue_on_the_first_node_and_are_granted_in_order() {
    let nodes = Nodes::new(5);
    let last = (1..=4).map(claim).collect::<Vec<_>>();
    for claim in &last {
        nodes.join(claim).await.unwrap();
    }
    assert_eq!(nodes.claims_at(0).await, 4);
    assert_eq!(nodes.claims_at(1).await, 1, "waiters have withdrawn from the other nodes");
    for pair in last.windows(2) {
        let mut hints = nodes.quorum.watch(&pair[1].key());
        let before = token(&nodes.refresh(&pair[0]).await);
        nodes.leave(&pair[0]).await.unwrap();
        assert_eq!(hints.next().now_or_never(), Some(Some(Hint::Look)));
        assert!(token(&nodes.refresh(&pair[1]).await) > before);
    }
}

#[tokio::test]
async fn a_majority_does_not_bypass_the_first_nodes_queue() {
    let nodes = Nodes::new(3);
    nodes.join(&claim(1)).await.unwrap();
    nodes.join(&claim(2)).await.unwrap();
    // The release has reached two nodes, but not the one with the waiter.
    for node in [1, 2] {
        let leave = Leave { claim: claim(1).key(), manner: Manner::Release };
        nodes.faulty_nodes[node].memory().leave(&[leave]).await;
    }
    assert_eq!(waits(&nodes.another().join(&claim(3)).await), 2);
}

#[tokio::test]
async fn a_late_leave_does_not_remove_a_later_generation() {
    let nodes = Nodes::new(3);
    nodes.join(&claim(1)).await.unwrap();
    assert_eq!(waits(&nodes.join(&claim(2)).await), 1);
    nodes.leave(&claim(1)).await.unwrap();
    let held = token(&nodes.refresh(&claim(2)).await);
    // Duplicates of the first attempt's withdrawals arrive.
    for node in [1, 2] {
        let key = ClaimRef { id: id_of(claim(2).id, 0), ..claim(2).key() };
        nodes.faulty_nodes[node].memory().leave(&[Leave { claim: key, manner: Manner::Evict }]).await;
    }
    assert_eq!(token(&nodes.refresh(&claim(2)).await), held);
}

#[tokio::test]
async fn two_claims_with_a_minority_each_do_not_deadlock() {
    let nodes = Nodes::new(3);
    let other = nodes.another();
    // Outages make the two clients queue at different nodes.
    nodes.fault([1, 2], Fault::Down);
    assert!(nodes.join(&claim(1)).await.is_err());
    nodes.fault([1, 2], Fault::Healthy);
    nodes.fault([0], Fault::Down);
    nodes.faulty_nodes[1].memory().join(&[claim(7)]).await;
    nodes.faulty_nodes[2].memory().join(&[claim(8)]).await;
    assert_eq!(waits(&other.join(&claim(2)).await), 1);
    nodes.fault([0], Fault::Healthy);
    assert!(nodes.join(&claim(3)).await.is_ok());
    for (node, gone) in [(1, 7), (2, 8)] {
        let leave = Leave { claim: claim(gone).key(), manner: Manner::Release };
        nodes.faulty_nodes[node].memory().leave(&[leave]).await;
    }
    let (mut held, mut decision) = (0, 0);
    while held < 2 {
        let (who, claim) = if decision % 2 == 0 { (&nodes, claim(3)) } else { (&other, claim(2)) };
        decision += 1;
        if let Ok(Standing::Held { .. }) = who.refresh(&claim).await {
            held += 1;
            who.leave(&claim).await.unwrap();
        }
        assert!(decision < 1000, "they block each other");
    }
}

#[tokio::test]
async fn a_head_that_had_to_wait_for_a_slow_node_keeps_its_place() {
    let nodes = Nodes::new(5);
    // Another claim occupies two nodes, and a third node does not answer.
    for node in [1, 2] {
        nodes.faulty_nodes[node].memory().join(&[claim(9)]).await;
    }
    nodes.fault([4], Fault::CutOff);
    let standing = nodes.join(&claim(1)).await;
    assert_eq!(waits(&standing), 1);
    let Ok(Standing::Queued { look_again, .. }) = standing else { unreachable!("it waits") };
    assert!(
        look_again > Duration::from_millis(30),
        "the pause begins when it has withdrawn, not when it asked"
    );
    assert_eq!(waits(&nodes.another().join(&claim(2)).await), 1);
    let page = nodes.faulty_nodes[0].memory().inspect(Query { limit: 1, ..Query::default() }).await.unwrap();
    let queue: Vec<_> = page.queues[0].claims.iter().map(|claim| claim.id.0 >> 64).collect();
    assert_eq!(queue, [1, 2]);
}

#[tokio::test]
async fn a_head_whose_tokens_are_overtaken_keeps_its_place() {
    let nodes = Nodes::new(3);
    nodes.fault(0..3, Fault::Overtaken);
    assert_eq!(waits(&nodes.join(&claim(1)).await), 1);
    assert_eq!([nodes.claims_at(0).await, nodes.claims_at(1).await], [1, 0]);
    nodes.fault(0..3, Fault::Healthy);
    token(&nodes.refresh(&claim(1)).await);
}

#[tokio::test]
async fn a_head_that_withdraws_also_leaves_where_it_has_been_revoked() {
    let nodes = Nodes::new(5);
    for node in [1, 2, 3] {
        nodes.faulty_nodes[node].memory().join(&[claim(9)]).await;
    }
    assert_eq!(waits(&nodes.join(&claim(1)).await), 1);
    if nodes.claims_at(4).await > 0 {
        // A slow join returns before it has withdrawn its first attempt. The next refresh does that.
        assert_eq!(waits(&nodes.refresh(&claim(1)).await), 1);
    }
    // An operator revokes the claim's next generation on the last node.
    let next = Claim { id: id_of(claim(1).id, 1), ..claim(1) };
    nodes.faulty_nodes[4].memory().join(slice::from_ref(&next)).await;
    nodes.faulty_nodes[4].memory().leave(&[Leave { claim: next.key(), manner: Manner::Revoke }]).await;
    assert_eq!(waits(&nodes.refresh(&claim(1)).await), 1);
    assert_eq!(nodes.claims_at(4).await, 0);
}

#[tokio::test]
async fn a_waiter_moves_to_the_next_node_when_its_node_fails() {
    let nodes = Nodes::new(3);
    nodes.join(&claim(1)).await.unwrap();
    assert_eq!(waits(&nodes.join(&claim(2)).await), 1);
    nodes.fault([0], Fault::Down);
    assert!(nodes.refresh(&claim(2)).await.is_err(), "once is no reason");
    assert_eq!(waits(&nodes.refresh(&claim(2)).await), 1);
    assert_eq!(nodes.claims_at(1).await, 2);
    nodes.leave(&claim(1)).await.unwrap();
    token(&nodes.refresh(&claim(2)).await);
}

#[tokio::test]
async fn readers_share_and_a_writer_excludes() {
    let nodes = Nodes::new(5);
    let reader = |id| Claim { capacity: CAPACITY_MAX, ..claim(id) };
    let writer = Claim { weight: CAPACITY_MAX, ..reader(3) };
    let highest = token(&nodes.join(&reader(1)).await).max(token(&nodes.join(&reader(2)).await));
    assert_eq!(waits(&nodes.join(&writer).await), 2);
    assert_eq!(waits(&nodes.join(&reader(4)).await), 3, "a writer that waits is not passed");
    nodes.leave(&reader(1)).await.unwrap();
    nodes.leave(&reader(2)).await.unwrap();
    assert!(token(&nodes.refresh(&writer).await) > highest);
    assert_eq!(
        nodes.join(&claim(5)).await.unwrap(),
        Standing::Refused(Refusal::Capacity { current: CAPACITY_MAX })
    );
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
async fn inspect_shows_a_claim_as_held_only_with_a_majority() {
    let nodes = Nodes::new(3);
    let held = token(&nodes.join(&claim(1)).await);
    nodes.join(&claim(2)).await.unwrap();
    // A claim with one vote of three is not a holder.
    nodes.faulty_nodes[2].memory().join(&[Claim { name: Name::new("a").unwrap(), ..claim(3) }]).await;
    let page = nodes.quorum.inspect(Query { limit: 9, ..Query::default() }).await.unwrap();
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
        let mut page = nodes.quorum.inspect(Query::default());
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
async fn a_hold_is_missing_only_if_a_majority_says_so() {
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
        let left = nodes.quorum.leave_checked(&[claim(1).into_leave()]).await.remove(0).unwrap();
        assert_eq!(left, expected, "{wiped:?} {last:?}");
    }
}

#[tokio::test]
async fn a_sweep_keeps_a_hold_that_a_join_has_renewed() {
    let (clock, env) = manual_env();
    let nodes = Nodes::with_env(3, Order::Together, env);
    let named = |id| Claim { name: Name::new(&format!("m{id}")).unwrap(), ..claim(id) };
    let held = token(&nodes.join(&named(1)).await);
    token(&nodes.join(&named(2)).await);
    clock.advance(TTL * 2 / 3);
    assert_eq!(token(&nodes.join(&named(1)).await), held);
    clock.advance(TTL * 2 / 3);
    for id in (3..).take(claims::SWEEP_MIN) {
        token(&nodes.join(&named(id)).await);
    }
    assert_eq!(token(&nodes.refresh(&named(1)).await), held);
    // The expired claim was swept, so its answer needs no node.
    nodes.fault(0..3, Fault::Down);
    assert_eq!(nodes.refresh(&named(2)).await.unwrap(), Standing::Gone);
}
