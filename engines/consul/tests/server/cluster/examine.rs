//! `examine` on a cluster.

use leasehold_core::Engine;
use leasehold_core::examine::Severity::{self, Fine, Warning};
use leasehold_testkit::consul::Cluster;

use crate::support::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_server_that_is_down_is_found() {
    let cluster = Cluster::start().unwrap();
    let engine = open(&format!("{}?timeout=60s", cluster.url())).await;
    // Autopilot updates the servers' health every few seconds.
    let finds = async |severity: Severity, words: &str| {
        let findings = ask(async || engine.examine().await).await;
        findings.iter().any(|it| it.severity == severity && it.message.contains(words))
    };
    until("all are healthy", async || finds(Fine, "failure tolerance of 1").await).await;
    cluster.followers().unwrap()[0].kill().unwrap();
    until("one is missed", async || finds(Warning, "failure tolerance of 0").await).await;
}
