//! What becomes of those who hold and those who wait when a leader goes.

use leasehold_core::{ClaimRef, ErrorKind, Manner};
use leasehold_testkit::etcd::{Cluster, Etcd as Node};

use crate::support::*;

/// The URL of a cluster, this member first: clients are connected to it.
fn through(first: &Node, cluster: &Cluster) -> String {
    let mut members: Vec<&Node> = cluster.nodes().iter().collect();
    members.sort_by_key(|member| member.port() != first.port());
    let addresses: Vec<String> = members.iter().map(|member| member.addr().to_string()).collect();
    format!("etcd://{}?timeout=1s", addresses.join(","))
}

/// By the clock of a leader that stood still all leases are over when it goes on, though its successor has kept them. Before that was
/// mended (issue 15247 of etcd) it always ended them; since then it looks whether it still leads, unless a tick of its own comes
/// first. So `info()` says that validity is estimated: a holder may be told that it has lost its lock, and believes in it until then.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_leader_that_stood_still_may_end_a_hold_and_then_the_next_token_is_higher() {
    let cluster = Cluster::start().unwrap();
    let leader = cluster.leader().unwrap();
    // Connected to another one, which is not paused.
    let url = through(cluster.followers().unwrap()[0], &cluster);
    let ttl = 3 * SECOND;
    let (holder, other) = (client(&url, ttl).await, client(&url, ttl).await);
    let held = holder.mutex("r").unwrap().lock().await.unwrap();
    let mut waiting = tokio::spawn({
        let mutex = other.mutex("r").unwrap();
        async move { mutex.lock().await.unwrap() }
    });
    until("one waits", async || standing(&**other.engine(), "r").await == 2).await;
    leader.pause().unwrap();
    cluster.leader_after(leader).unwrap();
    // By the old leader's clock its lease is over now.
    for _ in 0..4 {
        within("the hold is renewed", held.renewed(held.deadline())).await;
    }
    leader.resume().unwrap();
    until("the old leader follows", async || !leader.is_leader().unwrap_or(true)).await;
    assert!(holder.info().lacks(leasehold_core::Guarantee::ProvenValidity).is_some());
    let mut renewals = 0;
    loop {
        tokio::select! {
            biased;
            () = held.lost() => {
                let next = within("the next one holds", &mut waiting).await.unwrap();
                // A storage that has seen the higher token refuses the lower one.
                assert!(next.token() > held.token());
                return;
            }
            () = within("the hold is renewed", held.renewed(held.deadline())) => renewals += 1,
        }
        if renewals == 3 {
            break;
        }
    }
    assert!(held.is_valid() && !waiting.is_finished());
    held.release().await.unwrap();
    within("the next one holds", waiting).await.unwrap().release().await.unwrap();
}

/// Its member still answers, with what was.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn whoever_looks_through_a_member_that_is_cut_off_is_not_told_that_nobody_is_there() {
    let cluster = Node::builder().divisible().start_cluster().unwrap();
    let behind = cluster.followers().unwrap()[0];
    let operator = client(&format!("etcd://{}?timeout=1s", behind.addr()), LONG).await;
    cluster.cut_off(behind).unwrap();
    let holder = client(&through(cluster.leader().unwrap(), &cluster), LONG).await;
    let held = holder.mutex("r").unwrap().lock().await.unwrap();
    let claim = ClaimRef { name: held.name().clone(), id: held.id() };
    let error = operator.unlock(claim.clone(), Manner::Evict).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    cluster.heal();
    until("it is evicted", async || operator.unlock(claim.clone(), Manner::Evict).await.is_ok()).await;
    within("the holder hears of it", held.lost()).await;
}
