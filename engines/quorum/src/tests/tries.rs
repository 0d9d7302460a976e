//! Tries and timeouts: requests that overlap, lose a race, or end a wait.

use super::*;
use crate::voting::tally::BUSY;

impl Nodes {
    async fn attempt(&self, claim: &Claim) -> Result<Standing> {
        self.quorum.try_claim(slice::from_ref(claim)).await.pop().unwrap()
    }

    /// Grants another client's claim on these nodes only.
    async fn occupy(&self, nodes: impl IntoIterator<Item = usize>, claim: &Claim) {
        for node in nodes {
            token(&self.faulty_nodes[node].memory().join(slice::from_ref(claim)).await[0]);
        }
    }

    async fn evict(&self, nodes: impl IntoIterator<Item = usize>, claim: ClaimRef) {
        for node in nodes {
            let leave = Leave { claim: claim.clone(), manner: Manner::Evict };
            self.faulty_nodes[node].memory().leave(&[leave]).await;
        }
    }

    async fn claim_counts(&self) -> Vec<usize> {
        futures_util::future::join_all((0..self.faulty_nodes.len()).map(|node| self.claims_at(node))).await
    }

    /// The numbers of tries and leaves that each node has received since the last call.
    fn take_requests(&self) -> Vec<(usize, usize)> {
        let take = |count: &AtomicUsize| count.swap(0, Ordering::Relaxed);
        self.faulty_nodes.iter().map(|node| (take(&node.tries), take(&node.leaves))).collect()
    }
}

#[tokio::test]
async fn after_a_refused_try_the_next_asks_only_one_node() {
    for order in [Order::Together, Order::OneByOne] {
        let nodes = Nodes::with_order(3, order);
        let first = token(&nodes.attempt(&claim(1)).await);
        assert_eq!(nodes.take_requests(), [(1, 0); 3]);
        assert_eq!(nodes.attempt(&claim(2)).await.unwrap(), BUSY);
        assert_eq!(nodes.take_requests(), [(1, 0); 3]);
        assert_eq!(nodes.attempt(&claim(3)).await.unwrap(), BUSY);
        assert_eq!(nodes.take_requests(), [(1, 0), (0, 0), (0, 0)]);
        nodes.leave(&claim(1)).await.unwrap();
        assert!(token(&nodes.attempt(&claim(4)).await) > first);
    }
}

#[tokio::test]
async fn a_refused_try_leaves_the_other_nodes_before_returning() {
    let nodes = Nodes::new(5);
    nodes.occupy([0], &claim(9)).await;
    // This quorum's cleanup task never runs, as in a process that exits.
    let (quorum, _tail) =
        Quorum::new(Nodes::named(&nodes.faulty_nodes), Config::default(), nodes.env.clone()).unwrap();
    nodes.fault(1..5, Fault::SlowToLeave);
    assert_eq!(quorum.try_claim(&[claim(1)]).await.pop().unwrap().unwrap(), BUSY);
    assert_eq!(nodes.claim_counts().await, [1, 0, 0, 0, 0]);
}

#[tokio::test]
async fn the_try_that_the_first_node_grants_wins_a_split_vote() {
    let (clock, env) = manual_env();
    let nodes = Nodes::with_env(5, Order::Together, env);
    nodes.occupy([1, 2], &claim(8)).await;
    nodes.occupy([3, 4], &claim(9)).await;
    let mut winner = nodes.quorum.try_claim(&[claim(1)]);
    assert!((&mut winner).now_or_never().is_none());
    assert_eq!(nodes.claim_counts().await, [1; 5], "it is queued nowhere");
    nodes.evict([1, 2], claim(8).key()).await;
    clock.advance(Duration::from_millis(1));
    let held = token(&winner.await[0]);
    // The winner acquires the other nodes in the background, and then survives the loss of two nodes.
    nodes.evict([3, 4], claim(9).key()).await;
    while nodes.claim_counts().await != [1; 5] {
        clock.advance(Duration::from_millis(1));
        tokio::task::yield_now().await;
    }
    assert_eq!(token(&nodes.refresh(&claim(1)).await), held);
    nodes.fault([0, 1], Fault::Down);
    assert_eq!(token(&nodes.refresh(&claim(1)).await), held);
}

#[tokio::test]
async fn a_join_in_a_split_vote_is_soon_reported_as_queued() {
    let (clock, env) = manual_env();
    let nodes = Nodes::with_env(3, Order::Together, env);
    nodes.occupy([1, 2], &claim(9)).await;
    let mut joining = nodes.quorum.join(&[claim(1)]);
    assert!((&mut joining).now_or_never().is_none());
    clock.advance(Duration::from_millis(15));
    assert_eq!(waits(&joining.now_or_never().expect("it is answered")[0]), 1);
    assert_eq!(nodes.claim_counts().await, [1, 2, 2], "it keeps its positions");
    nodes.evict([1, 2], claim(9).key()).await;
    token(&nodes.refresh(&claim(1)).await);
}

#[tokio::test]
async fn a_try_is_refused_by_a_holder_that_lacks_the_first_node() {
    let nodes = Nodes::new(3);
    nodes.occupy([1, 2], &claim(9)).await;
    assert_eq!(nodes.attempt(&claim(1)).await.unwrap(), BUSY);
    assert_eq!(nodes.claim_counts().await, [0, 1, 1]);
}

#[tokio::test]
async fn a_late_leave_does_not_end_a_repeated_try() {
    let nodes = Nodes::new(3);
    nodes.occupy([0], &claim(9)).await;
    assert_eq!(nodes.attempt(&claim(1)).await.unwrap(), BUSY);
    nodes.evict([0], claim(9).key()).await;
    let held = token(&nodes.attempt(&claim(1)).await);
    nodes.evict([1, 2], ClaimRef { id: id_of(claim(1).id, 0), ..claim(1).key() }).await;
    assert_eq!(token(&nodes.refresh(&claim(1)).await), held);
}

#[tokio::test]
async fn a_waiters_last_try_is_granted_or_leaves_the_queue() {
    let nodes = Nodes::new(3);
    let first = token(&nodes.join(&claim(1)).await);
    for id in [2, 3] {
        waits(&nodes.join(&claim(id)).await);
    }
    nodes.take_requests();
    assert_eq!(nodes.attempt(&claim(2)).await.unwrap(), BUSY);
    assert_eq!(nodes.take_requests(), [(1, 0), (0, 0), (0, 0)]);
    assert_eq!(nodes.refresh(&claim(2)).await.unwrap(), Standing::Gone);
    nodes.leave(&claim(1)).await.unwrap();
    assert_eq!(nodes.another().attempt(&claim(4)).await.unwrap(), BUSY, "the waiter is not passed");
    assert!(token(&nodes.attempt(&claim(3)).await) > first);
    assert_eq!(nodes.claim_counts().await, [1; 3]);
}

#[tokio::test]
async fn a_try_needs_a_majority_of_the_nodes_and_no_more() {
    for fault in [Fault::Down, Fault::CutOff, Fault::Mute] {
        let nodes = Nodes::new(5);
        nodes.fault([0, 4], fault);
        token(&nodes.attempt(&claim(1)).await);
        assert_eq!(nodes.attempt(&claim(2)).await.unwrap(), BUSY);
        nodes.leave(&claim(1)).await.unwrap();
        nodes.fault([1], fault);
        assert_eq!(nodes.attempt(&claim(3)).await.unwrap_err().kind(), ErrorKind::Unavailable);
    }
}

#[tokio::test]
async fn a_minority_does_not_call_a_lock_busy() {
    let nodes = Nodes::new(3);
    nodes.occupy([0], &claim(1)).await;
    nodes.fault([1, 2], Fault::Down);
    assert_eq!(nodes.attempt(&claim(2)).await.unwrap_err().kind(), ErrorKind::Unavailable);
}
