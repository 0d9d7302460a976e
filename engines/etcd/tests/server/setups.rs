//! Setups that differ from a fresh single node: other versions, topologies and histories, and etcd's default limits.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::process::Command;

use futures_util::future::join_all;
use leasehold_core::engine::Durability;
use leasehold_core::kit::ordered::Store;
use leasehold_core::{Engine, ErrorKind, Name, Query};
use leasehold_testkit::etcd::Etcd as Node;
use leasehold_testkit::requests::claim;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::*;

/// Relays one connection, and hides the lease of keys without a value, as etcd 3.7 does in keys-only answers.
async fn relay_without_leases(node: SocketAddr) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut requests, mut client) = listener.accept().await.unwrap().0.into_split();
        let (mut answers, mut server) = tokio::net::TcpStream::connect(node).await.unwrap().into_split();
        tokio::spawn(async move { tokio::io::copy(&mut requests, &mut server).await });
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = answers.read(&mut buffer).await {
            for at in 0..length.saturating_sub(10) {
                // Field 4 (version), then field 6 (lease) with a long number: turn that into the unknown field 7.
                if let [0x20, 1, tag @ 0x30, lease @ ..] = &mut buffer[at..at + 10]
                    && lease.iter().all(|byte| *byte >= 0x80)
                {
                    *tag = 0x38;
                }
            }
            if client.write_all(&buffer[..length]).await.is_err() {
                return;
            }
        }
    });
    addr
}

#[tokio::test]
async fn locks_are_listed_if_keys_only_answers_have_no_lease() {
    let node = Node::start().unwrap();
    let _guard = client(&node.url(), LONG).await.mutex("r").unwrap().lock().await.unwrap();
    let engine = open(&format!("etcd://{}?timeout=60s", relay_without_leases(node.addr()).await)).await;
    assert_eq!(names(&engine, "", 10).await, ["r"]);
}

#[tokio::test]
async fn a_key_without_a_lease_does_not_hide_a_holder() {
    let node = Node::start().unwrap();
    let client = client(&format!("{}?timeout=60s", node.url()), LONG).await;
    let guard = client.mutex("r").unwrap().lock().await.unwrap();
    node.ctl(["put", "lock/r/note", "x"]).unwrap();
    let page = client.inspect(Query { limit: 10, ..Query::default() }).await.unwrap();
    let [queue] = &page.queues[..] else { panic!("{page:?}") };
    let [holder, other] = &queue.claims[..] else { panic!("{page:?}") };
    assert_eq!(holder.token, Some(guard.token()));
    assert_eq!(&*other.meta.owner, "key `lock/r/note`, which is not a lock entry (it has no lease)");
}

#[tokio::test]
async fn listing_beyond_a_roles_key_range_is_denied() {
    let node = Node::builder().password("secret").user("alice", "open", "lock/%session/").start().unwrap();
    node.ctl(["role", "grant-permission", "alice", "--prefix=true", "readwrite", "lock/a"]).unwrap();
    let engine = open(&format!("etcd://alice:open@{}?timeout=60s", node.addr())).await;
    assert_eq!(names(&engine, "a", 10).await, [""; 0]);
    for query in [Query { limit: 10, ..Query::default() }, Query::exactly(&Name::new("b").unwrap())] {
        let error = engine.inspect(query, None).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
        assert!(error.to_string().contains("permission denied"), "{error}");
    }
}

#[tokio::test]
async fn several_silent_members_leave_time_for_the_next() {
    let node = Node::start().unwrap();
    let silent = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [one, two] = silent.each_ref().map(|listener| listener.local_addr().unwrap());
    let engine = try_open(&format!("etcd://{one},{two},{}?timeout=30s", node.addr())).await.unwrap();
    assert_eq!(engine.info().durability, Durability::SingleNode, "the first request was not answered");
}

#[tokio::test]
async fn a_learner_does_not_make_one_member_a_cluster() {
    let node = Node::start().unwrap();
    let peer = TcpListener::bind("127.0.0.1:0").unwrap();
    let urls = format!("--peer-urls=http://{}", peer.local_addr().unwrap());
    node.ctl(["member", "add", "learner", "--learner", &urls]).unwrap();
    let engine = open(&format!("{}?timeout=60s", node.url())).await;
    assert_eq!(engine.info().durability, Durability::SingleNode);
}

#[tokio::test]
async fn a_batch_of_long_keys_fits_the_default_request_size() {
    let node = Node::start().unwrap();
    let engine = open(&format!("{}?timeout=60s&prefix={}/", node.url(), "x".repeat(8000))).await;
    let session = engine.store().open(LONG).await.unwrap().id;
    let entering = (1..=130).map(|id| engine.store().enter(&session, &claim(&format!("r{id}"), id)));
    for queue in join_all(entering).await {
        assert_eq!(queue.unwrap().contenders.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for a sweep"]
async fn a_sweep_frees_a_lock_that_a_restore_brought_back() {
    let node = Node::start().unwrap();
    let (data, backup) = (node.folder().join("data"), node.folder().join("backup"));
    let holder = client(&node.url(), 20 * SECOND).await;
    let _kept = holder.mutex("kept").unwrap().lock().await.unwrap();
    let released = holder.mutex("r").unwrap().lock().await.unwrap();
    node.pause().unwrap();
    assert!(Command::new("cp").arg("-a").args([&data, &backup]).status().unwrap().success());
    node.resume().unwrap();
    // A release that fails is repeated in the background.
    drop(released);
    until("it is released", async || node.keys("lock/r/").unwrap().is_empty()).await;
    node.kill().unwrap();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&backup, &data).unwrap();
    node.restart().unwrap();
    let other = client(&node.url(), 20 * SECOND).await;
    drop(within("it comes free", other.mutex("r").unwrap().lock()).await.unwrap());
}
