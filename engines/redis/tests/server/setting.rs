//! The setting of a lock space.

use leasehold_core::{Engine, ErrorKind, Outcome};
use leasehold_testkit::redis::Redis as Server;
use leasehold_testkit::setting::{is_a_register_of_the_lock_space, swap};

use crate::support::*;

#[tokio::test]
async fn each_prefix_and_database_has_one_setting_under_the_documented_acl() {
    let server = Server::start().unwrap();
    server.ask(&format!("ACL SETUSER app on >secret {}", rights("~lock:")));
    let url = format!("redis://app:secret@{}?timeout=60s", server.addr());
    let (one, two) = (open(&url).await, open(&url).await);
    assert_eq!(one.setting(None).await.unwrap(), None);
    assert_eq!(server.ask("DBSIZE").int(), 0);
    let no_prefix = open(&format!("{}?timeout=60s&prefix=", server.url())).await;
    is_a_register_of_the_lock_space(&one, &two, &no_prefix).await;
    assert_eq!(listed(&no_prefix, 10).await, [""; 0]);
    assert_eq!(open(&format!("{url}&db=1")).await.setting(None).await.unwrap(), None);
    assert_eq!(server.pttl("leasehold:{set}"), -1);
}

#[tokio::test]
async fn a_setting_that_cannot_be_read_is_an_error() {
    let server = Server::builder().option("replica-read-only", "no").start().unwrap();
    let engine = open(&format!("{}?timeout=60s", server.url())).await;
    let failure = async || engine.setting(None).await.unwrap_err().kind();
    server.ask("SET leasehold:{set} x");
    assert_eq!(failure().await, ErrorKind::Corrupt);
    server.ask("ACL SETUSER default resetkeys ~lock:*");
    assert_eq!(failure().await, ErrorKind::Denied);
    server.ask("ACL SETUSER default allkeys");
    server.ask("FLUSHALL");
    server.ask("REPLICAOF 127.0.0.1 0");
    assert_eq!(failure().await, ErrorKind::Unavailable);
}

#[tokio::test]
async fn with_wait_replicas_only_a_replicated_setting_is_returned() {
    let master = Server::start().unwrap();
    let unreplicated =
        ask(async || try_open(&format!("{}?wait_replicas=1&timeout=400ms", master.url())).await).await;
    let unknown = unreplicated.setting(swap(None, "v")).await.unwrap_err();
    assert_eq!((unknown.kind(), unknown.outcome()), (ErrorKind::Unavailable, Outcome::Unknown));
    master.ask("HSET leasehold:{set} lock: v");
    assert_eq!(unreplicated.setting(None).await.unwrap_err().kind(), ErrorKind::Unavailable);

    let replica = Server::builder().replica_of(&master).start().unwrap();
    let engine = open(&format!("{}?wait_replicas=1&timeout=5m", master.url())).await;
    assert_eq!(engine.setting(swap(Some("v"), "w")).await.unwrap().as_deref(), Some("w"));
    assert_eq!(replica.ask("HGET leasehold:{set} lock:").text(), "w");
}
