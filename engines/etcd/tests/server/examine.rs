//! `examine` on members that are misconfigured on purpose.

use futures_util::future::join_all;
use leasehold_core::Engine;
use leasehold_core::examine::Severity::{Unknown, Unsafe, Warning};
use leasehold_core::kit::ordered::Store;
use leasehold_testkit::etcd::Etcd as Node;
use leasehold_testkit::findings::Findings;

use crate::support::*;

#[tokio::test]
async fn other_prefixes_other_clusters_and_dead_members_are_found() {
    let (node, other) = (Node::start().unwrap(), Node::start().unwrap());
    let url = format!("{}?timeout=60s", node.url());
    let engine = open(&url).await;
    let findings = Findings::of_new(&engine).await;
    findings.has("replication", Warning, "only one member").has(
        "compaction",
        Unknown,
        "--auto-compaction-retention",
    );
    findings.passes(&["limits", "lock-space", "rights"]);
    assert_eq!(fields(&node, "any")("Revision"), "1");

    engine.store().open(LONG).await.unwrap();
    Findings::of(&engine).await.passes(&["lock-space"]);
    Findings::of_new(&open(&format!("{url}&prefix=b/")).await).await.has(
        "lock-space",
        Warning,
        "prefix `lock/`",
    );

    let both = open(&format!("etcd://{},{}?timeout=60s", node.addr(), other.addr())).await;
    Findings::of_new(&both).await.has("lock-space", Unsafe, &other.addr().to_string());
    other.kill().unwrap();
    let findings = Findings(ask(async || both.examine().await).await);
    findings.has("replication", Warning, &format!("{} cannot serve", other.addr()));
}

#[tokio::test]
async fn a_role_that_covers_part_of_the_prefix_is_found() {
    let users = Node::builder().password("secret").user("all", "open", "lock/").user(
        "part",
        "open",
        "lock/%session/",
    );
    let node = users.start().unwrap();
    let examine = async |user| {
        Findings::of_new(&open(&format!("etcd://{user}:open@{}?timeout=60s", node.addr())).await).await
    };
    examine("all").await.passes(&["rights"]);
    examine("part").await.has("rights", Warning, "readwrite 'lock/'");
}

#[tokio::test]
async fn a_long_history_that_was_never_compacted_is_found() {
    let node = Node::start().unwrap();
    let engine = open(&format!("{}?timeout=60s", node.url())).await;
    // Opening a session adds one revision.
    for _ in 0..10 {
        join_all((0..100).map(|_| engine.store().open(LONG)))
            .await
            .into_iter()
            .for_each(|session| drop(session.unwrap()));
    }
    Findings::of(&engine).await.has("compaction", Warning, "never been compacted");
    node.ctl(["compact", "2"]).unwrap();
    Findings::of(&engine).await.passes(&["compaction"]);
}
