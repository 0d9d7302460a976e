//! `info()` claims no more than the server's setup gives.

use leasehold_core::Engine;
use leasehold_core::engine::Durability;
use leasehold_core::examine::Severity::{Unsafe, Warning};
use leasehold_testkit::findings::Findings;
use leasehold_testkit::postgres::Postgres as Server;

use crate::support::*;

async fn assessed(url: &str) -> (Durability, String) {
    let engine = open(url).await;
    (engine.info().durability, engine.info().warnings.join("\n"))
}

#[tokio::test]
async fn settings_that_can_lose_commits_cause_warnings() {
    let server = Server::start().unwrap();
    let url = server.url();
    assert_eq!(assessed(&url).await, (Durability::SingleNode, String::new()));

    server.sql("ALTER TABLE leasehold_claim SET UNLOGGED").unwrap();
    let (durability, warnings) = assessed(&url).await;
    assert_eq!(durability, Durability::Volatile);
    assert_says(&warnings, "unlogged");
    server.sql("ALTER TABLE leasehold_claim SET LOGGED").unwrap();

    server.sql("SELECT pg_create_physical_replication_slot('disconnected')").unwrap();
    assert_says(&assessed(&url).await.1, "asynchronous standby (`disconnected`)");

    server.sql(&format!("CREATE USER clerk; {}", grants("clerk").concat())).unwrap();
    server.sql("REVOKE SELECT ON pg_stat_replication, pg_subscription_rel FROM PUBLIC").unwrap();
    let (_, warnings) = assessed(&server.url_of("clerk")).await;
    assert_says(&warnings, "permission denied for view pg_stat_replication");
    assert_says(&warnings, "cannot read `pg_subscription_rel`");

    server.sql("ALTER SYSTEM SET fsync = off").unwrap();
    server.sql("SELECT pg_reload_conf()").unwrap();
    until_query(&server, "SHOW fsync", "off").await;
    let (durability, warnings) = assessed(&url).await;
    assert_eq!(durability, Durability::Volatile);
    assert_says(&warnings, "`fsync = off`");
}

/// Nothing is written after the standbys are named, because a commit would wait for them.
#[tokio::test]
async fn neon_counts_as_durable_and_standby_quorums_cause_warnings() {
    let server =
        Server::builder().option("fsync", "off").option("neon.timeline_id", "0123abcd").start().unwrap();
    let engine = open(&format!("{}?timeout=60s", server.url())).await;
    server.sql("SELECT pg_create_physical_replication_slot('wal_proposer_slot')").unwrap();
    let name = async |names: &str| {
        server.sql(&format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'")).unwrap();
        server.sql("SELECT pg_reload_conf()").unwrap();
        until_query(&server, "SHOW synchronous_standby_names", names).await;
        Findings::of(&engine).await
    };
    Findings::of(&engine).await.has("persistence", Unsafe, "`fsync = off`");
    name("walproposer").await.passes(&["persistence", "replication"]);

    server.sql("SELECT pg_drop_replication_slot('wal_proposer_slot')").unwrap();
    for names in ["ANY 1 (a, b)", "FIRST 2 (a, b, c)", "a, b"] {
        name(names).await.has("replication", Warning, "most advanced").has("persistence", Unsafe, "fsync");
    }
    name("ANY 2 (a, b)").await.passes(&["replication"]);
}

#[tokio::test]
async fn web_role_rights_are_revoked_at_creation_or_reported() {
    let server = Server::start().unwrap();
    server
        .sql(
            "CREATE ROLE anon; CREATE ROLE authenticated; CREATE USER clerk;
             ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO anon, authenticated, clerk;
             ALTER DEFAULT PRIVILEGES GRANT ALL ON SEQUENCES TO anon, authenticated, clerk",
        )
        .unwrap();
    assert_eq!(assessed(&server.url()).await.1, "");
    server.sql("SET ROLE anon; DELETE FROM distributed_locks").unwrap_err();
    server.sql("SET ROLE authenticated; SELECT setval('leasehold_token', 1)").unwrap_err();
    assert_eq!(assessed(&server.url_of("clerk")).await.1, "");

    server.sql("GRANT ALL ON distributed_locks TO anon; CREATE TABLE leasehold_fence ()").unwrap();
    server.sql(leasehold_postgres::SCHEMA).unwrap();
    let revoke = "REVOKE ALL ON distributed_locks, leasehold_fence FROM PUBLIC, anon, authenticated";
    assert_says(&assessed(&server.url_of("clerk")).await.1, revoke);
    server.sql("ALTER TABLE leasehold_fence ENABLE ROW LEVEL SECURITY").unwrap();
    assert_says(&assessed(&server.url()).await.1, "ON distributed_locks FROM PUBLIC, anon`");
    server.sql("CREATE POLICY everyone ON leasehold_fence USING (true)").unwrap();
    assert_says(&assessed(&server.url()).await.1, revoke);
    server.sql(revoke).unwrap();
    assert_eq!(assessed(&server.url()).await.1, "");
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_standby_is_warned_of_unless_commits_wait_for_it() {
    let primary = Server::start().unwrap();
    drop(open(&primary.url()).await);
    primary.sql(&format!("CREATE USER clerk; {}", grants("clerk").concat())).unwrap();
    let (owner, clerk) = (primary.url(), primary.url_of("clerk"));
    let _standby = Server::builder().start_standby_of(&primary).unwrap();
    let state = "SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming'";
    until_query(&primary, state, "async").await;
    for url in [&owner, &clerk] {
        assert_says(&assessed(url).await.1, "asynchronous standby");
    }
    primary.sql("ALTER SYSTEM SET synchronous_standby_names = '*'").unwrap();
    primary.sql("SELECT pg_reload_conf()").unwrap();
    until_query(&primary, state, "sync").await;
    assert_eq!(assessed(&owner).await, (Durability::SingleNode, String::new()));
    assert_says(&assessed(&clerk).await.1, "pg_read_all_stats");
    primary.sql("ALTER ROLE leasehold SET synchronous_commit = local").unwrap();
    assert_says(&assessed(&owner).await.1, "asynchronous standby");
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_logical_subscriber_is_refused_and_its_publisher_is_found() {
    let publisher = Server::builder().option("wal_level", "logical").start().unwrap();
    let subscriber = Server::start().unwrap();
    for server in [&publisher, &subscriber] {
        drop(open(&server.url()).await);
    }
    publisher.sql("CREATE PUBLICATION everything FOR ALL TABLES").unwrap();
    let subscribe =
        format!("CREATE SUBSCRIPTION copy CONNECTION '{}' PUBLICATION everything", publisher.url());
    subscriber.sql(&subscribe).unwrap();
    assert_says(&refused(&subscriber.url()).await, "logical replica");
    let both = publisher.url().replace('@', &format!("@{},", subscriber.addr()));
    token(&open(&both).await.join_one(claim("m", 1)).await);
    assert_eq!(publisher.sql("SELECT lock_name FROM distributed_locks").unwrap(), "m");
}
