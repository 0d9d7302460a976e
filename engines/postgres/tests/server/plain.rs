//! PostgreSQL-specific cases of sharing `distributed_locks` with plain clients: programs that lock by inserting a row. The
//! conformance suite checks that leasehold and such clients exclude each other.

use leasehold_core::{Claim, IfFree};
use leasehold_testkit::postgres::Postgres as Server;

use crate::support::*;

/// Plain clients wait until the row expires, so it must not keep the long expiry of a holder that has left.
#[tokio::test]
async fn a_release_shortens_the_row_expiry_to_the_remaining_claims() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(Claim { ttl: 3600 * SECOND, ..claim("m", 1) }).await);
    ahead(&engine.join_one(claim("m", 2)).await);
    engine.release(&key("m", 1)).await;
    let soon =
        "SELECT owner_id LIKE '%2' AND expires_at < now() + interval '1 minute' FROM distributed_locks";
    assert_eq!(server.sql(soon).unwrap(), "t");
}

/// Some programs create the table without `NOT NULL`.
#[tokio::test]
async fn a_plain_lock_without_expiry_is_held_until_deleted() {
    let server = Server::start().unwrap();
    let table =
        "CREATE TABLE distributed_locks (lock_name text PRIMARY KEY, owner_id text, expires_at timestamptz,
                                                 created_at timestamptz)";
    server.sql(table).unwrap();
    let locks = client(&server.url(), 10 * SECOND).await;
    for row in ["'plain', NULL", "'plain', 'infinity'", "NULL, NULL"] {
        let put =
            format!("INSERT INTO distributed_locks (lock_name, owner_id, expires_at) VALUES ('m', {row})");
        server.sql(&put).unwrap();
        let mutex = locks.mutex("m").unwrap();
        assert!(mutex.try_lock().await.if_free().unwrap().is_none(), "{row}");
        let shown =
            locks.engine().inspect(leasehold_core::Query::exactly(&claim("m", 0).name), None).await.unwrap();
        assert!(shown.queues[0].claims[0].is_foreign());
        assert!(shown.queues[0].claims[0].ttl_left.is_zero(), "its end is not known");
        let waits = tokio::spawn(async move { mutex.lock().await });
        until_query(&server, "SELECT count(*) FROM leasehold_claim", "1").await;
        server.sql("DELETE FROM distributed_locks WHERE owner_id IS NULL OR owner_id = 'plain'").unwrap();
        within("it is followed", waits).await.unwrap().unwrap().release().await.unwrap();
    }
}
