//! `examine` on servers that are misconfigured on purpose.

use leasehold_core::examine::Severity::{Fine, Unknown, Unsafe, Warning};
use leasehold_testkit::findings::Findings;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::zookeeper::ZooKeeper as Server;
use zookeeper_client::{Acls, CreateMode};

use crate::common::*;
use crate::support::{Fixture, url};

#[tokio::test]
async fn other_chroots_missing_rights_and_a_nearly_full_server_are_found() {
    let server = Server::builder()
        .option("maxClientCnxns", "100")
        .option("maxSessionTimeout", "60000")
        .start()
        .unwrap();
    let engine = open(&url(&server, "/app/a")).await;
    let _own = client(&url(&server, "/app/a"), 60 * SECOND).await.mutex("m").unwrap().lock().await.unwrap();
    let findings = Findings::of_new(&engine).await;
    findings.has("replication", Warning, "only one server").passes(&[
        "compaction",
        "limits",
        "lock-space",
        "rights",
    ]);
    findings.has("limits", Fine, "leaves room for 9").has("limits", Fine, "`znode.container.maxPerMinute`");
    assert_eq!(children(&bare(&server.url()).await, "/app/a").await, ["m"]);
    Findings::of_new(&open(&url(&server, "/b")).await).await.has("lock-space", Warning, "under `/app/a`");

    let private = url(&server, "/private");
    let alice = client(&private.replace("://", "://alice:sesame@"), 60 * SECOND).await;
    let _hers = alice.mutex("m").unwrap().lock().await.unwrap();
    Findings::of(&engine).await.has("lock-space", Unknown, "`/private`");
    Findings::of_new(&open(&private).await).await.has("rights", Warning, "`/private`");

    let mut crowd = Vec::new();
    for _ in 0..85 {
        crowd.push(bare(&server.url()).await);
    }
    Findings::of(&engine).await.has("limits", Warning, "raise `maxClientCnxns`");
}

#[tokio::test]
#[ignore = "long: creates 42,000 nodes"]
async fn many_empty_lock_nodes_are_reported_but_job_records_are_not() {
    let server = Server::start().unwrap();
    let bare = bare(&server.url()).await;
    let mode = CreateMode::Persistent.with_acls(Acls::anyone_all());
    for (chroot, start) in [("/locks", "order"), ("/jobs", "%job:order")] {
        bare.create(chroot, b"", &mode).await.unwrap();
        for thousand in 0..21 {
            let mut nodes = bare.new_multi_writer();
            for nth in 0..1000 {
                nodes.add_create(&format!("{chroot}/{start}-{thousand}-{nth}"), b"", &mode).unwrap();
            }
            nodes.commit().await.unwrap();
        }
    }
    let findings = Findings::of(&open(&format!("{}&timeout=60s", url(&server, "/locks"))).await).await;
    findings.has("limits", Unknown, "about 21000 nodes under `/locks` are empty");
    let findings = Findings::of(&open(&format!("{}&timeout=60s", url(&server, "/jobs"))).await).await;
    findings.has("limits", Fine, "`znode.container.maxPerMinute`");
}

#[tokio::test]
async fn two_standalone_servers_in_one_url_are_unsafe() {
    let (fixture, other) =
        (Fixture::new(), Server::builder().option("4lw.commands.whitelist", "srvr").start().unwrap());
    let both = format!("zookeeper://{},{}{}", fixture.server.addr(), other.addr(), fixture.chroot);
    let findings = Findings::of_new(&open(&both).await).await;
    findings.has("lock-space", Unsafe, "different ensembles").has("limits", Unknown, "`conf` and `cons`");
}

#[tokio::test]
async fn one_server_at_two_addresses_is_one_ensemble() {
    let fixture = Fixture::new();
    let balancer = Proxy::before(fixture.server.addr(), 0).unwrap();
    let both =
        format!("zookeeper://{},{}{}?timeout=60s", fixture.server.addr(), balancer.addr(), fixture.chroot);
    let findings = Findings::of_new(&open(&both).await).await;
    assert!(findings.0.iter().all(|finding| finding.severity < Unsafe), "{findings:#?}");
}
