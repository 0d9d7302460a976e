//! `examine` on a cluster.

use leasehold_core::Engine;
use leasehold_core::examine::Severity::Warning;
use leasehold_testkit::etcd::Cluster;
use leasehold_testkit::findings::Findings;

use crate::support::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_dead_or_unlisted_member_is_reported() {
    let cluster = Cluster::start().unwrap();
    let examine = async |url: String| {
        let engine = open(&format!("{url}?timeout=60s")).await;
        Findings(ask(async || engine.examine().await).await)
    };
    // On a busy machine the members elect a new leader now and then.
    let healthy =
        |findings: Findings| findings.0.iter().all(|it| it.check != "replication" || it.warning().is_none());
    until("the cluster is healthy", async || healthy(examine(cluster.url()).await)).await;
    examine(cluster.nodes()[0].url()).await.has("replication", Warning, "of 3 voting members");
    let down = cluster.followers().unwrap()[0];
    down.kill().unwrap();
    examine(cluster.url()).await.has("replication", Warning, &down.addr().to_string());
}
