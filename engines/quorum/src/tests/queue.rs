//! Waiters: the order in which they are granted, and how the head of the queue acquires a majority.

use super::*;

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
    let (mut held, mut turn) = (0, 0);
    while held < 2 {
        let (process, claim) = if turn % 2 == 0 { (&nodes, claim(3)) } else { (&other, claim(2)) };
        turn += 1;
        if let Ok(Standing::Held { .. }) = process.refresh(&claim).await {
            held += 1;
            process.leave(&claim).await.unwrap();
        }
        assert!(turn < 1000, "they block each other");
    }
}

#[tokio::test]
async fn a_head_delayed_by_a_slow_node_keeps_its_position() {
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
    let page =
        nodes.faulty_nodes[0].memory().inspect(Query { limit: 1, ..Query::default() }, None).await.unwrap();
    let queue: Vec<_> = page.queues[0].claims.iter().map(|claim| claim.id.0 >> 64).collect();
    assert_eq!(queue, [1, 2]);
}

#[tokio::test]
async fn a_head_whose_proposals_are_rejected_keeps_its_position() {
    let nodes = Nodes::new(3);
    nodes.fault(0..3, Fault::Overtaken);
    assert_eq!(waits(&nodes.join(&claim(1)).await), 1);
    assert_eq!([nodes.claims_at(0).await, nodes.claims_at(1).await], [1, 0]);
    nodes.fault(0..3, Fault::Healthy);
    token(&nodes.refresh(&claim(1)).await);
}

#[tokio::test]
async fn a_withdrawal_also_removes_a_revoked_generation() {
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
