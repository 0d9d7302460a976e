//! What `info()` reports about the way a server flushes and replicates.

use leasehold_core::Engine;
use leasehold_core::engine::Durability;
use leasehold_testkit::redis::Redis as Server;

use crate::support::*;

/// Checks the durability, and that the warnings are exactly those with these words.
async fn reports(url: &str, durability: Durability, warnings: &[&str]) {
    let info = open(url).await.info().clone();
    assert_eq!((info.durability, info.warnings.len()), (durability, warnings.len()), "{info:?}");
    for (warning, words) in info.warnings.iter().zip(warnings) {
        assert!(warning.contains(words), "{warning}");
    }
}

#[tokio::test]
async fn a_server_that_does_not_flush_is_volatile() {
    let default = Server::start().unwrap();
    reports(&default.url(), Durability::Volatile, &[]).await;
    let server = Server::builder().durable().start().unwrap();
    reports(&server.url(), Durability::AsyncReplicated, &[]).await;
    server.ask("CONFIG SET no-appendfsync-on-rewrite yes");
    reports(&server.url(), Durability::Volatile, &["no-appendfsync-on-rewrite"]).await;
    server.ask("CONFIG SET appendfsync everysec");
    reports(&server.url(), Durability::Volatile, &[]).await;
    server.ask("CONFIG SET appendfsync no");
    reports(&server.url(), Durability::Volatile, &["appendfsync no"]).await;
}

#[tokio::test]
async fn a_setting_that_cannot_be_read_gets_a_warning() {
    let server = Server::builder().durable().start().unwrap();
    server.ask("ACL SETUSER default -config");
    reports(&server.url(), Durability::Volatile, &["cannot read `appendfsync`"]).await;
    server.ask("ACL SETUSER default -info");
    reports(&server.url(), Durability::Volatile, &["cannot read `INFO`"]).await;
}

#[tokio::test]
async fn only_a_replica_that_is_not_waited_for_gets_a_warning() {
    let master = Server::start().unwrap();
    let _replica = Server::builder().replica_of(&master).start().unwrap();
    reports(&master.url(), Durability::AsyncReplicated, &[]).await;
    let unconfirmed = format!("{}?wait_replicas=0", master.url());
    reports(&unconfirmed, Durability::AsyncReplicated, &["asynchronous replica"]).await;
    reports(&format!("{}?wait_replicas=1", master.url()), Durability::AsyncReplicated, &[]).await;
}

#[tokio::test]
async fn a_writable_replica_is_refused_on_connecting() {
    let server = Server::builder().option("replica-read-only", "no").start().unwrap();
    server.ask("REPLICAOF 127.0.0.1 0");
    assert!(refused(&server.url()).await.contains("a writable replica of 127.0.0.1"));
    server.ask("ACL SETUSER default -info -role");
    assert!(refused(&server.url()).await.contains("replica"));
}
