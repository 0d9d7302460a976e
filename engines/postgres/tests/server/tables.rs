//! Tables that were published, partitioned, filtered or partly restored.

use leasehold_core::{Engine, ErrorKind, Query};
use leasehold_postgres::SCHEMA;
use leasehold_testkit::postgres::Postgres as Server;

use crate::support::*;

const TIMES: &str =
    "owner_id text NOT NULL, expires_at timestamptz NOT NULL, created_at timestamptz NOT NULL";

#[tokio::test]
async fn a_published_database_is_upgraded_and_installed() {
    let server = Server::builder().option("wal_level", "logical").start().unwrap();
    server.sql(RELEASED).unwrap();
    server.sql("CREATE PUBLICATION everything FOR ALL TABLES").unwrap();
    hand_overs(&open(&server.url()).await, || ()).await;
    assert_eq!(server.sql("SELECT version FROM leasehold_schema").unwrap(), "108");
    server.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public").unwrap();
    hand_overs(&open(&server.url()).await, || ()).await;
    server.sql(SCHEMA).unwrap();
}

#[tokio::test]
async fn an_existing_table_that_cannot_work_is_refused() {
    let server = Server::start().unwrap();
    let setup = "CREATE PUBLICATION everything FOR ALL TABLES;
                 CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false)";
    server.sql(setup).unwrap();
    for (name, rest, words) in [
        ("PRIMARY KEY", "PARTITION BY HASH (lock_name)", "is partitioned"),
        ("PRIMARY KEY", "; CREATE TABLE child () INHERITS (distributed_locks)", "has child tables"),
        ("UNIQUE", "", "REPLICA IDENTITY FULL"),
        ("COLLATE caseless PRIMARY KEY", "", "the collation `caseless`"),
    ] {
        server
            .sql(&format!("CREATE TABLE distributed_locks (lock_name text {name}, {TIMES}) {rest}"))
            .unwrap();
        assert_says(&refused(&server.url()).await, words);
        server.sql("DROP TABLE distributed_locks CASCADE").unwrap();
    }
}

#[tokio::test]
async fn locks_hidden_by_a_policy_do_not_look_free() {
    let server = Server::start().unwrap();
    let owner = open(&server.url()).await;
    server.sql(&format!("CREATE USER clerk; {}", grants("clerk").concat())).unwrap();
    let url = server.url_of("clerk");
    for (table, id) in [("distributed_locks", 10), ("leasehold_claim", 20)] {
        token(&owner.join_one(claim(table, id)).await);
        token(&owner.look(&key(table, id)).await);
        let clerk = open(&url).await;
        assert_eq!(clerk.names(table, 10).await, [table]);
        server.sql(&format!("ALTER TABLE {table} ENABLE ROW LEVEL SECURITY")).unwrap();
        let listed = clerk.inspect(Query { limit: 10, ..Query::default() }, None).await;
        assert_eq!(listed.unwrap_err().kind(), ErrorKind::Denied);
        assert_says(
            &clerk.try_join(claim(table, id + 1)).await.unwrap_err().to_string(),
            "row-level security",
        );
        assert_says(&refused(&url).await, table);
        server.sql(&format!("CREATE POLICY everything ON {table} TO clerk USING (true)")).unwrap();
        assert_eq!(ahead(&open(&url).await.join_one(claim(table, id + 2)).await), 1);
    }
}

#[tokio::test]
async fn a_damaged_schema_is_repaired_by_its_owner_and_refused_by_others() {
    let server = Server::start().unwrap();
    let mut last = token(&open(&server.url()).await.join_one(claim("first", 1)).await);
    server.sql("CREATE USER clerk").unwrap();
    for (damage, words) in [
        ("DROP FUNCTION leasehold_work, leasehold_turn", "functions are missing"),
        ("DROP SEQUENCE leasehold_token", "`leasehold_token` is missing"),
        ("ALTER SEQUENCE leasehold_token CACHE 100", "has a CACHE"),
        ("DELETE FROM leasehold_schema", "leasehold schema postgres"),
    ] {
        server.sql(&format!("{} {damage}", grants("clerk").concat())).unwrap();
        assert_says(&refused(&server.url_of("clerk")).await, words);
        let (one, two) = (open(&server.url()).await, open(&server.url()).await);
        for (engine, id) in [(&one, 2), (&two, 3), (&one, 4)] {
            let held = token(&engine.join_one(claim(damage, id)).await);
            assert!(held > last, "{damage}: {held} after {last}");
            last = token(&engine.look(&key(damage, id)).await);
            engine.release(&key(damage, id)).await;
        }
    }
}
