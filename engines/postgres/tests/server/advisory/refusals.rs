//! Unusable servers and requests are refused, with an error that names the remedy.

use leasehold_core::{Engine, ErrorKind, Standing};
use leasehold_testkit::postgres::{Pooler, Postgres as Server};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::support::{claim, grants, key, share, token, until, within};

async fn refused(server: &Server, url: &str) -> String {
    let error = try_open(&of(url)).await.expect_err("it is refused");
    error.to_string().replace(&server.port().to_string(), "PORT")
}

#[tokio::test]
async fn a_transaction_pooler_is_refused() {
    let server = Server::start().unwrap();
    let pooler = Pooler::before(&server).unwrap();
    let message = refused(&server, &pooler.url()).await;
    insta::assert_snapshot!(message.replace(&pooler.port().to_string(), "PORT"));
    let by_statements = Pooler::with(&server, "pool_mode = statement").unwrap();
    let also = refused(&server, &by_statements.url()).await;
    assert_eq!(also.replace(&by_statements.port().to_string(), &pooler.port().to_string()), message);
}

#[tokio::test]
async fn a_terminated_session_is_not_mistaken_for_a_pooler() {
    let server = Server::start().unwrap();
    // Any session that calls `pg_backend_pid()` is terminated.
    let ending = "CREATE SCHEMA ending; CREATE FUNCTION ending.pg_backend_pid() RETURNS int LANGUAGE sql AS $$
                      SELECT pg_terminate_backend(pg_catalog.pg_backend_pid()); SELECT pg_sleep(60); SELECT 0 $$;
                  ALTER ROLE leasehold SET search_path = ending, pg_catalog, public";
    server.sql(ending).unwrap();
    let error = try_open(&url(&server)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn wrong_passwords_and_standbys_are_refused() {
    let server = Server::builder().access("host all guest all scram-sha-256").start().unwrap();
    server.sql("CREATE ROLE guest LOGIN PASSWORD 'sesame'").unwrap();
    insta::assert_snapshot!("password", refused(&server, &server.url_of("guest:wrong")).await);
    let primary = Server::start().unwrap();
    let standby = Server::builder().start_standby_of(&primary).unwrap();
    insta::assert_snapshot!("standby", refused(&standby, &standby.url()).await);
}

#[tokio::test]
async fn the_connection_limit_is_reported_and_waiters_poll() {
    let options =
        [("max_connections", "2"), ("superuser_reserved_connections", "0"), ("max_wal_senders", "0")];
    let builder = options.iter().fold(Server::builder(), |b, (name, value)| b.option(name, value));
    let server = builder.start().unwrap();
    let (one, two) = (open(&url(&server)).await, open(&url(&server)).await);
    let message = refused(&server, &server.url()).await;
    assert!(message.contains("the database has reached its connection limit"), "{message}");
    // No connection slot is left for a waiting session, so the waiter polls.
    token(&one.join_one(claim("m", 1)).await);
    let (mutex, waiting) = (key("m", 2), claim("m", 2));
    crate::support::ahead(&two.join_one(waiting).await);
    let hints = two.watch(&mutex);
    one.release(&key("m", 1)).await;
    within("it looks", async { while !matches!(two.look(&mutex).await, Standing::Held { .. }) {} }).await;
    drop(hints);
}

#[tokio::test]
async fn semaphores_are_refused() {
    let server = Server::start().unwrap();
    let engine = open(&url(&server)).await;
    let error = engine.try_join(share("s", 1, (1, 3))).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    insta::assert_snapshot!(error.to_string());
}

#[tokio::test]
async fn role_timeouts_and_an_incompatible_table_do_not_affect_locks() {
    let server = Server::start().unwrap();
    server.sql("CREATE TABLE distributed_locks (id int)").unwrap();
    let set = ["idle_session_timeout", "lock_timeout", "statement_timeout"]
        .map(|time_out| format!("ALTER ROLE leasehold SET {time_out} = '1s';"));
    server.sql(&set.concat()).unwrap();
    server.sql("ALTER ROLE leasehold SET default_transaction_isolation = serializable").unwrap();
    let (one, two) = (open(&url(&server)).await, client(&url(&server)).await);
    token(&one.join_one(claim("m", 1)).await);
    let mutex = two.mutex("m").unwrap();
    let waits = tokio::spawn(async move { mutex.lock().await.map(drop) });
    let since = "SET statement_timeout = 0; SELECT waitstart FROM pg_locks WHERE locktype = 'advisory' AND NOT granted";
    let waiting = || server.sql(since).unwrap();
    until("it waits in the server", async || !waiting().is_empty()).await;
    let begun = waiting();
    // Let the role's timeout pass twice. It cancels any session that has not overridden it, such as this one.
    for _ in 0..2 {
        let message = server.sql("SELECT pg_sleep(600)").unwrap_err().to_string();
        assert!(message.contains("statement timeout"), "{message}");
    }
    assert_eq!(waiting(), begun, "it has waited all the time");
    token(&one.look(&key("m", 1)).await);
    one.release(&key("m", 1)).await;
    within("it gets it", waits).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_user_needs_only_the_sequence_and_version_grants() {
    let server = Server::start().unwrap();
    drop(open(&url(&server)).await);
    server.sql("CREATE ROLE clerk LOGIN").unwrap();
    let theirs = of(&server.url_of("clerk"));
    for grant in grants("clerk").iter().rev().take(2) {
        let error = try_open(&theirs).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
        server.sql(grant).unwrap();
    }
    token(&open(&theirs).await.join_one(claim("m", 1)).await);
}

async fn assert_both_engines_refuse(url: &str, product: &str) {
    for error in [try_open(&of(url)).await.unwrap_err(), crate::support::try_open(url).await.unwrap_err()] {
        assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
        crate::support::assert_says(&error.to_string(), &format!("the server is {product}"));
    }
}

#[tokio::test]
async fn cockroachdb_is_refused_before_the_first_query() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("postgres://root@{}/app?sslmode=disable", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let length = client.read_u32().await.unwrap() as usize;
            client.read_exact(&mut vec![0; length - 4]).await.unwrap();
            let login = b"R\0\0\0\x08\0\0\0\0S\0\0\0\x29crdb_version\0CockroachDB CCL v25.2.0\0Z\0\0\0\x05I";
            client.write_all(login).await.unwrap();
        }
    });
    assert_both_engines_refuse(&url, "CockroachDB").await;
}

#[tokio::test]
async fn compatible_products_are_refused_only_if_they_fake_locks() {
    let server = Server::start().unwrap();
    server.sql("ALTER ROLE leasehold SET search_path = public, pg_catalog").unwrap();
    let pose_as = |version: &str, silenced: &str| {
        let functions = format!(
            "CREATE OR REPLACE FUNCTION public.version() RETURNS text RETURN '{version}';
             CREATE OR REPLACE FUNCTION public.current_setting(text, bool) RETURNS text RETURN CASE $1
                 WHEN 'yb_silence_advisory_locks_not_supported_error' THEN '{silenced}' ELSE pg_catalog.current_setting($1, $2) END"
        );
        server.sql(&functions).unwrap();
    };
    pose_as("CockroachDB CCL v25.2.0", "");
    assert_both_engines_refuse(&server.url(), "CockroachDB").await;
    pose_as("PostgreSQL 15.2-YB-2.25.0.0-b0", "on");
    assert_both_engines_refuse(&server.url(), "YugabyteDB").await;
    pose_as("PostgreSQL 15.12-YB-2025.2.0.0-b0", "off");
    token(&open(&url(&server)).await.join_one(claim("m", 1)).await);
}
