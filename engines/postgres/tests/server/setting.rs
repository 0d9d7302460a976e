//! The lock space's setting.

use leasehold_core::Engine;
use leasehold_testkit::postgres::{Pooler, Postgres as Server};
use leasehold_testkit::setting::compare_and_set;

use crate::support::*;

#[tokio::test]
async fn the_setting_needs_no_further_grant_and_survives_a_crash() {
    let server = Server::start().unwrap();
    server.sql(RELEASED).unwrap();
    server.sql("TRUNCATE distributed_locks, leasehold_claim; CREATE SCHEMA other").unwrap();
    server.sql(&format!("CREATE USER clerk; {}", grants("clerk").concat())).unwrap();
    server.sql("ALTER ROLE clerk SET synchronous_commit = off").unwrap();
    let url = server.url_of("clerk");
    let value = compare_and_set(&open(&url).await, &open(&url).await).await;
    assert_eq!(server.sql("SELECT version FROM leasehold_schema").unwrap(), "104");
    server.kill().unwrap();
    server.restart().unwrap();
    // The owner upgrades the schema, and cleans up.
    assert_eq!(open(&server.url()).await.setting(None).await.unwrap(), Some(value));
    assert_eq!(open(&format!("{}?schema=other", server.url())).await.setting(None).await.unwrap(), None);

    let engine = open(&url).await;
    server.sql("ALTER TABLE leasehold_claim ENABLE ROW LEVEL SECURITY").unwrap();
    assert_says(&engine.setting(None).await.unwrap_err().to_string(), "row-level security");
}

#[tokio::test]
async fn the_setting_works_when_pooled_but_not_after_demotion() {
    let server = Server::start().unwrap();
    let pooler = Pooler::before(&server).unwrap();
    let direct = open(&server.url()).await;
    compare_and_set(&direct, &open(&pooler.url()).await).await;
    server.sql("ALTER SYSTEM SET default_transaction_read_only = on").unwrap();
    server.sql("SELECT pg_reload_conf()").unwrap();
    until("the read is refused", async || {
        direct.setting(None).await.is_err_and(|error| error.to_string().contains("read-only"))
    })
    .await;
}
