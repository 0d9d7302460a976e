//! Dumps, table locks, and a semi-synchronous replica that is absent.

use leasehold_core::Outcome;
use leasehold_core::examine::Severity::Warning;
use leasehold_testkit::findings::Findings;
use leasehold_testkit::forgotten;
use leasehold_testkit::mariadb::MariaDb as Server;
use mysql_async::prelude::Queryable;

use crate::support::*;

async fn assert_errors_mention_table_lock(lock: &str) {
    let server = Server::start().unwrap();
    let (url, held) = (server.url(), claim("m", 1));
    let (holder, other) = (open(&format!("{url}?max_connections=1")).await, open(&url).await);
    token(&holder.join_one(&held).await);
    let mut dump = connect(&server).await;
    dump.query_drop(lock).await.unwrap();
    let (renewal, join, at_connect) =
        tokio::join!(holder.try_refresh(&held, held.ttl), other.try_join(claim("n", 2)), refused(&url));
    for message in [renewal.unwrap_err().to_string(), join.unwrap_err().to_string(), at_connect] {
        assert!(message.contains("a table lock") && message.contains("--single-transaction"), "{message}");
    }
    dump.query_drop("UNLOCK TABLES").await.unwrap();
    token(&ask(async || holder.try_refresh(&held, held.ttl).await).await);
}

#[tokio::test]
async fn errors_name_the_table_locks_of_a_dump() {
    assert_errors_mention_table_lock(
        "LOCK TABLES distributed_locks READ LOCAL, leasehold_claim READ LOCAL, leasehold_note READ LOCAL",
    )
    .await;
}

#[tokio::test]
async fn errors_name_a_global_read_lock() {
    assert_errors_mention_table_lock("FLUSH TABLES WITH READ LOCK").await;
}

#[tokio::test]
async fn a_timeout_names_an_absent_semi_synchronous_replica() {
    let server = Server::builder().primary().start().unwrap();
    let engine = open(&server.url()).await;
    server
        .run("SET GLOBAL rpl_semi_sync_master_timeout = 600000, rpl_semi_sync_master_enabled = ON")
        .unwrap();
    let error = engine.try_join(claim("m", 1)).await.unwrap_err();
    assert!(
        error.to_string().contains("semi-synchronous replica") && error.outcome() == Outcome::Unknown,
        "{error:?}"
    );
}

#[tokio::test]
async fn replication_that_has_become_asynchronous_is_reported() {
    let server = Server::builder().primary().start().unwrap();
    server.run("SET GLOBAL rpl_semi_sync_master_timeout = 1, rpl_semi_sync_master_enabled = ON").unwrap();
    Findings::of(&open(&server.url()).await).await.has("replication", Warning, "has become asynchronous");
}

#[tokio::test]
async fn a_client_that_stays_connected_deletes_expired_rows() {
    let server = Server::start().unwrap();
    let open = async |env| try_open_in(&server.url(), env).await.unwrap();
    forgotten::is_swept_later(open, |sql| server.run(sql).unwrap(), "seq_1_to_11000").await;
}
