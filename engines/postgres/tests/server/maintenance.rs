//! Table locks, long snapshots, and upgrades that cannot run.

use leasehold_core::examine::Severity::Warning;
use leasehold_core::{Engine, Query};
use leasehold_testkit::findings::Findings;
use leasehold_testkit::forgotten;
use leasehold_testkit::postgres::Postgres as Server;

use crate::support::*;

#[tokio::test]
async fn errors_name_a_table_lock() {
    const CAUSE: &str = "holds a table lock on `distributed_locks`";
    let server = Server::start().unwrap();
    let (url, held) = (server.url(), claim("m", 1));
    let engine = open(&url).await;
    token(&engine.join_one(&held).await);
    let lock = open_transaction(&server, "LOCK TABLE distributed_locks").await;
    let (at_connect, ()) = tokio::join!(refused(&url), async {
        assert_says(&engine.try_refresh(&held, held.ttl).await.unwrap_err().to_string(), CAUSE);
        assert_says(&engine.inspect(Query::exactly(&held.name), None).await.unwrap_err().to_string(), CAUSE);
        Findings::of(&engine).await.has("table-lock", Warning, CAUSE);
    });
    assert_says(&at_connect, CAUSE);
    drop(lock);
    token(&ask(async || engine.try_refresh(&held, held.ttl).await).await);
}

#[tokio::test]
async fn a_snapshot_that_pins_dead_rows_is_reported() {
    let server = Server::start().unwrap();
    server.sql(leasehold_postgres::SCHEMA).unwrap();
    server.sql(&format!("CREATE USER clerk; {}", grants("clerk").concat())).unwrap();
    let engine = open(&server.url_of("clerk")).await;
    let _dump = open_transaction(&server, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1").await;
    Findings::of(&engine).await.passes(&["compaction"]);
    let uses = "DO $$ BEGIN FOR i IN 1..500 LOOP INSERT INTO distributed_locks VALUES ('m', '', now()); ROLLBACK; END LOOP; END $$";
    server.sql(uses).unwrap();
    until_query(&server, "SELECT pg_stat_get_dead_tuples('distributed_locks'::regclass)", "500").await;
    Findings::of(&engine).await.has("compaction", Warning, "`pg_dump`");
}

#[tokio::test]
async fn an_upgrade_that_cannot_run_does_not_flood_the_log() {
    let server = Server::start().unwrap();
    server.sql(RELEASED).unwrap();
    server.sql(&format!("CREATE USER clerk; {}", grants("clerk").concat())).unwrap();
    drop(open(&server.url_of("clerk")).await);
    assert!(!server.log().contains("ERROR"), "{}", server.log());
    // The owner's upgrade gives up behind a dump.
    let _dump = open_transaction(&server, "SELECT FROM leasehold_schema").await;
    let before = server.log().len();
    drop(open(&server.url()).await);
    let logged = server.log().split_off(before);
    assert!(logged.contains("lock timeout") && logged.len() < 1000, "{logged}");
}

#[tokio::test]
async fn a_client_that_stays_connected_deletes_expired_rows() {
    let server = Server::start().unwrap();
    let open = async |env| try_open_in(&server.url(), env).await.unwrap();
    forgotten::is_swept_later(open, |sql| server.sql(sql).unwrap(), "generate_series(1, 11000) seq").await;
}
