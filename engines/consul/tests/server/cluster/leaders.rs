//! Holders and waiters when the leader dies or is unreachable.

use futures_util::future::join_all;
use leasehold_testkit::consul::{Cluster, Consul as Node};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::waiters::Waiters;

use crate::support::*;

/// The cluster's URL with this server first, so that clients use it while it answers.
fn url_preferring(first: &Node, cluster: &Cluster) -> String {
    let mut nodes: Vec<&Node> = cluster.nodes().iter().collect();
    nodes.sort_by_key(|node| node.port() != first.port());
    let addresses: Vec<String> = nodes.iter().map(|node| node.addr().to_string()).collect();
    format!("consul://{}?timeout=1s", addresses.join(","))
}

/// Consul removes an unreachable server from the catalog, and ends the sessions of that node.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn locks_survive_the_leaders_removal_from_the_catalog() {
    let cluster = Node::builder().divisible().start_cluster().unwrap();
    let leader = cluster.leader().unwrap();
    let url = url_preferring(leader, &cluster);
    let holder = client(&url, LONG).await;
    let held = holder.mutex("r").unwrap().lock().await.unwrap();
    let waiters = Waiters::behind(&held, async || client(&url, LONG).await).await;
    let name = format!("\"node-{}\"", leader.port());
    leader.pause().unwrap();
    let new = cluster.leader_after(leader).unwrap();
    until("it is not in the catalog any more", async || {
        new.api("GET", "/v1/catalog/nodes", "")
            .is_ok_and(|nodes| nodes.status == 200 && !nodes.body.contains(&name))
    })
    .await;
    let locked =
        async |name| within("another lock is had", holder.mutex(name).unwrap().lock()).await.unwrap();
    let during = locked("during").await;
    leader.resume().unwrap();
    until("the old leader follows", async || !leader.is_leader().unwrap_or(true)).await;
    let after = locked("after").await;
    assert!(held.is_valid() && during.is_valid() && after.token() > during.token());
    held.release().await.unwrap();
    let errors = waiters.served().await;
    assert!(errors.is_empty(), "{errors:?}");
}

/// A replaced leader has stale data. A client that read that data would conclude that live claims are gone.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_replaced_leader_that_resumes_serves_no_stale_reads() {
    let cluster = Cluster::start().unwrap();
    let leader = cluster.leader().unwrap();
    let alone = open(&format!("consul://{}?timeout=60s", leader.addr())).await;
    assert_eq!(claim_count(&alone, "r").await, 0);
    leader.pause().unwrap();
    let new = cluster.leader_after(leader).unwrap();
    let holder = client(&url_preferring(new, &cluster), LONG).await;
    let _held = holder.mutex("r").unwrap().lock().await.unwrap();
    // The reads are sent while the old leader is paused, so it answers them as soon as it resumes.
    let reads = join_all((0..64).map(|_| try_claim_count(&alone, "r")));
    let (seen, ()) = tokio::join!(reads, async { leader.resume().unwrap() });
    // An error is acceptable, but a stale answer is not.
    assert!(seen.iter().all(|seen| matches!(seen, Ok(1) | Err(_))), "{seen:?}");
    until("it follows", async || try_claim_count(&alone, "r").await.is_ok_and(|count| count == 1)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_client_cut_off_from_its_server_fails_over() {
    let cluster = Cluster::start().unwrap();
    let leader = cluster.leader().unwrap();
    let proxy = Proxy::before(leader.addr(), 1).unwrap();
    let url = url_preferring(leader, &cluster).replace(&leader.addr().to_string(), &proxy.addr().to_string());
    let holder = client(&url, 60 * SECOND).await;
    let held = holder.mutex("r").unwrap().lock().await.unwrap();
    let waiters = Waiters::behind(&held, async || client(&url, LONG).await).await;
    proxy.black_hole();
    within("the hold is renewed", held.renewed(held.deadline())).await;
    held.release().await.unwrap();
    let errors = waiters.served().await;
    assert!(errors.is_empty(), "{errors:?}");
}
