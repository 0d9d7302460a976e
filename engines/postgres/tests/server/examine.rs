//! `examine` on servers that are misconfigured on purpose.

use leasehold_core::examine::Severity::{Unknown, Unsafe, Warning};
use leasehold_testkit::findings::assert_finds;
use leasehold_testkit::postgres::Postgres as Server;

use crate::support::*;

#[tokio::test]
async fn each_misconfiguration_is_found_after_connecting() {
    let server = Server::builder().fake_clock().option("max_prepared_transactions", "1").start().unwrap();
    server.sql(leasehold_postgres::SCHEMA).unwrap();
    server.sql(&format!("CREATE USER clerk; {}", grants("clerk").concat())).unwrap();
    let engine = open(&format!("{}?timeout=60s", server.url_of("clerk"))).await;
    assert_finds(&engine, &[]).await;

    server.sql("CREATE DATABASE staging").unwrap();
    let _elsewhere = open(&server.url().replace("/postgres", "/staging")).await;
    for change in [
        "CREATE SCHEMA other; CREATE TABLE other.distributed_locks ()",
        "ALTER TABLE leasehold_claim SET UNLOGGED, SET (autovacuum_enabled = off)",
        "REVOKE DELETE ON distributed_locks FROM clerk",
        "ALTER ROLE clerk CONNECTION LIMIT 3",
        "SELECT pg_create_physical_replication_slot('lagging')",
        "BEGIN; SELECT txid_current(); PREPARE TRANSACTION 'forgotten'",
        "DO $$ BEGIN FOR i IN 1..100000 LOOP PERFORM txid_current(); ROLLBACK; END LOOP; END $$",
    ] {
        server.sql(change).unwrap();
    }
    server.shift_clock(3600.0).unwrap();
    let mut expected = vec![
        ("clock", Warning, "ahead of"),
        ("persistence", Unsafe, "SET LOGGED"),
        ("replication", Warning, "`lagging`"),
        ("lock-space", Warning, "another set in `other`"),
        ("lock-space", Warning, "other clients use `staging`"),
        ("rights", Warning, "lacks DELETE on `distributed_locks`,"),
        (
            "limits",
            Warning,
            "1 of the 3 connections that the role's `CONNECTION LIMIT` allows are in use, which leaves room for 2 more clients",
        ),
        ("compaction", Warning, "ALTER TABLE leasehold_claim RESET"),
        ("compaction", Warning, "the prepared transaction `forgotten`"),
    ];
    assert_finds(&engine, &expected).await;

    server.sql("REVOKE SELECT ON pg_prepared_xacts FROM PUBLIC").unwrap();
    expected[8] = ("compaction", Unknown, "pg_prepared_xacts");
    assert_finds(&engine, &expected).await;
}

#[tokio::test]
async fn server_settings_and_the_url_are_examined() {
    let server = Server::builder().option("fsync", "off").option("autovacuum", "off").start().unwrap();
    let engine = open(&format!("{}/?timeout=60s", server.url())).await;
    let expected = [
        ("url", Warning, "the `/` after the database's name"),
        ("persistence", Unsafe, "set `fsync = on`"),
        ("compaction", Warning, "set `autovacuum = on`"),
    ];
    assert_finds(&engine, &expected).await;
}
