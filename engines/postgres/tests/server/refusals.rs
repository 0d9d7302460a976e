//! Unusable servers, tables and requests are refused, with an error that names the remedy.

use leasehold_core::engine::Durability;
use leasehold_core::{Engine, ErrorKind};
use leasehold_testkit::postgres::Postgres as Server;

use crate::support::*;

/// Replaces the server's port, which differs from run to run.
fn redact_port(server: &Server, message: &str) -> String {
    message.replace(&server.port().to_string(), "PORT")
}

#[tokio::test]
async fn an_incompatible_table_is_reported_and_left_unchanged() {
    let server = Server::start().unwrap();
    let table = "CREATE UNLOGGED TABLE distributed_locks (lock_name char(10), owner_id varchar(20), expires_at timestamp, \
                 region text NOT NULL)";
    server.sql(table).unwrap();
    insta::assert_snapshot!(redact_port(&server, &refused(&server.url()).await));
    assert_eq!(server.sql("SELECT count(*) FROM pg_class WHERE relname LIKE 'leasehold%'").unwrap(), "0");
    // The table that plain clients commonly create is accepted, and its column widths are enforced.
    let table = "DROP TABLE distributed_locks; CREATE TABLE distributed_locks (lock_name varchar(10) PRIMARY KEY, \
                 owner_id varchar(255) NOT NULL, expires_at timestamptz NOT NULL, created_at timestamptz DEFAULT now())";
    server.sql(table).unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(claim("ten chars!", 1)).await);
    let error = engine.try_join(claim("eleven char", 2)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    insta::assert_snapshot!(error.to_string());
}

#[tokio::test]
async fn tables_of_a_later_release_are_refused() {
    let server = Server::start().unwrap();
    drop(open(&server.url()).await);
    server.sql("UPDATE leasehold_schema SET version = 201").unwrap();
    insta::assert_snapshot!(redact_port(&server, &refused(&server.url()).await));
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_standby_is_refused_and_the_primary_is_found() {
    let primary = Server::start().unwrap();
    let standby = Server::builder().start_standby_of(&primary).unwrap();
    insta::assert_snapshot!(redact_port(&standby, &refused(&standby.url()).await));
    let both = primary.url().replace('@', &format!("@{},", standby.addr()));
    let engine = open(&both).await;
    token(&engine.join_one(claim("m", 1)).await);
    assert_eq!(engine.info().durability, Durability::AsyncReplicated);
    insta::assert_snapshot!(engine.info().warnings.concat());
    // Make commits wait for the standby. This test writes nothing more, but the reported durability must change.
    primary.sql("ALTER SYSTEM SET synchronous_standby_names = '*'").unwrap();
    primary.sql("SELECT pg_reload_conf()").unwrap();
    until("the standby is waited for", async || {
        open(&both).await.info().durability == Durability::SingleNode
    })
    .await;
}

#[tokio::test]
async fn a_read_only_server_is_reported_until_it_is_writable() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(claim("m", 1)).await);
    server.sql("ALTER SYSTEM SET default_transaction_read_only = on").unwrap();
    server.sql("SELECT pg_reload_conf()").unwrap();
    let error = within("it is noticed", async {
        let mut id = 100;
        loop {
            id += 1;
            if let Err(error) = engine.try_join(claim(&format!("n{id}"), id)).await {
                return error;
            }
        }
    })
    .await;
    insta::assert_snapshot!(redact_port(&server, &error.to_string()));
    server
        .sql("SET default_transaction_read_only = off; ALTER SYSTEM RESET default_transaction_read_only")
        .unwrap_err();
    server.sql("SET default_transaction_read_only = off; SELECT 1").unwrap();
    std::fs::write(server.folder().join("data/postgresql.auto.conf"), "").unwrap();
    server.sql("SELECT pg_reload_conf()").unwrap();
    let standing = ask(async || engine.try_join(claim("o", 1)).await).await;
    token(&standing);
}

#[tokio::test]
async fn the_connection_limit_is_reported_and_one_connection_suffices() {
    let options =
        [("max_connections", "3"), ("superuser_reserved_connections", "0"), ("max_wal_senders", "0")];
    let builder = options.iter().fold(Server::builder(), |b, (name, value)| b.option(name, value));
    let server = builder.start().unwrap();
    // The slot of a closed connection is freed a little later.
    let next = async || ask(async || try_open(&server.url()).await).await;
    let (one, two, three) = (next().await, next().await, next().await);
    token(&three.join_one(claim("o", 1)).await);
    insta::assert_snapshot!(redact_port(&server, &refused(&server.url()).await));
    drop(one);
    token(&next().await.join_one(claim("m", 1)).await);
    drop((two, three));
}

#[tokio::test]
async fn role_settings_do_not_affect_locks() {
    let server = Server::start().unwrap();
    server
        .sql(
            "ALTER ROLE leasehold SET default_transaction_isolation = 'serializable'; \
             ALTER ROLE leasehold SET statement_timeout = '1ms'; ALTER ROLE leasehold SET TimeZone = 'Asia/Kolkata'; \
             ALTER ROLE leasehold SET synchronous_commit = 'off'; ALTER ROLE leasehold SET DateStyle = 'German'",
        )
        .unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(claim("m", 1)).await);
    ahead(&engine.join_one(claim("m", 2)).await);
    engine.release(&key("m", 1)).await;
    token(&engine.look(&key("m", 2)).await);
}

#[tokio::test]
async fn an_unstorable_claim_does_not_fail_its_batch() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let mut bad = claim("bad", 2);
    bad.meta.payload = Some("a\0b".into());
    let error = unstorable_claim_fails_alone(&engine, bad).await;
    insta::assert_snapshot!(redact_port(&server, &error.to_string()));
}

#[tokio::test]
async fn a_stopped_server_is_reported() {
    let server = Server::start().unwrap();
    server.stop().unwrap();
    insta::assert_snapshot!(redact_port(&server, &refused(&server.url()).await));
}
