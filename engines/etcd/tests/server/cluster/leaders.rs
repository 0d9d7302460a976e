//! What happens to holders and waiters when the leader stalls or a member is cut off.

use leasehold_core::{ClaimRef, ErrorKind, Manner};
use leasehold_testkit::etcd::{Cluster, Etcd as Node};

use crate::support::*;

/// The cluster's URL with this member first, so that clients connect to that member.
fn url_preferring(first: &Node, cluster: &Cluster) -> String {
    let mut members: Vec<&Node> = cluster.nodes().iter().collect();
    members.sort_by_key(|member| member.port() != first.port());
    let addresses: Vec<String> = members.iter().map(|member| member.addr().to_string()).collect();
    format!("etcd://{}?timeout=1s", addresses.join(","))
}

/// When a stalled leader resumes, all leases have expired by its clock, although its successor has kept renewing them.
/// Before the fix for etcd issue 15247, it always revoked them. Since the fix it first checks that it still leads,
/// unless its timer fires before that check. This is why `info()` reports validity as estimated: a holder may lose its
/// lock early, and considers its lease valid until it is notified.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn tokens_rise_even_if_a_stalled_leader_revokes_a_lease() {
    let cluster = Cluster::start().unwrap();
    let leader = cluster.leader().unwrap();
    // Connect to a follower, which is not paused.
    let url = url_preferring(cluster.followers().unwrap()[0], &cluster);
    let ttl = 3 * SECOND;
    let (holder, other) = (client(&url, ttl).await, client(&url, ttl).await);
    let held = holder.mutex("r").unwrap().lock().await.unwrap();
    let mut waiting = tokio::spawn({
        let mutex = other.mutex("r").unwrap();
        async move { mutex.lock().await.unwrap() }
    });
    until("one waits", async || claim_count(&**other.engine(), "r").await == 2).await;
    leader.pause().unwrap();
    cluster.leader_after(leader).unwrap();
    // After these renewals, the lease has expired by the old leader's clock.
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
                // A fenced resource that has seen the higher token rejects the lower one.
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

/// A member that is cut off could still answer from its stale data, in which the holder does not exist.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn evicting_through_a_partitioned_member_fails_as_unavailable() {
    let cluster = Node::builder().divisible().start_cluster().unwrap();
    let behind = cluster.followers().unwrap()[0];
    let operator = client(&format!("etcd://{}?timeout=1s", behind.addr()), LONG).await;
    cluster.cut_off(behind).unwrap();
    let holder = client(&url_preferring(cluster.leader().unwrap(), &cluster), LONG).await;
    let held = holder.mutex("r").unwrap().lock().await.unwrap();
    let claim = ClaimRef { name: held.name().clone(), id: held.id() };
    let error = operator.unlock(claim.clone(), Manner::Evict).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    cluster.heal();
    until("it is evicted", async || operator.unlock(claim.clone(), Manner::Evict).await.is_ok()).await;
    within("the holder hears of it", held.lost()).await;
}
