//! Renewals, revocations and late grants of a held claim.

use super::*;
use crate::state::claims::SWEEP_MIN;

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
async fn a_revoked_hold_stays_on_a_silent_node_until_expiry() {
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
    let page =
        nodes.faulty_nodes[2].memory().inspect(Query { limit: 1, ..Query::default() }, None).await.unwrap();
    assert!(page.queues[0].claims[0].ttl_left > TTL);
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
    for id in (3..).take(SWEEP_MIN) {
        token(&nodes.join(&named(id)).await);
    }
    assert_eq!(token(&nodes.refresh(&named(1)).await), held);
    // The expired claim was swept, so its answer needs no node.
    nodes.fault(0..3, Fault::Down);
    assert_eq!(nodes.refresh(&named(2)).await.unwrap(), Standing::Gone);
}
