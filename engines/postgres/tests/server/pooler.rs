//! The table engine behind a transaction pooler.

use futures_util::StreamExt;
use leasehold_core::engine::Wakeups;
use leasehold_core::examine::Severity::Warning;
use leasehold_core::{Engine, Hint, Outcome};
use leasehold_testkit::findings::assert_finds;
use leasehold_testkit::postgres::{Pooler, Postgres as Server};
use sqlx::Connection;
use sqlx::postgres::{PgConnectOptions, PgConnection};

use crate::support::*;

#[tokio::test]
async fn a_transaction_pooler_is_detected_and_waiters_poll() {
    let server = Server::start().unwrap();
    let pooler = Pooler::before(&server).unwrap();
    let engine = open(&pooler.url()).await;
    assert_eq!(engine.info().wakeups, Wakeups::Poll);
    insta::assert_snapshot!(engine.info().warnings.join("\n"));
    // The waiter is never refreshed, so only the engine's polls can find its turn.
    let other = open(&pooler.url()).await;
    let first = token(&other.join_one(claim("n", 1)).await);
    ahead(&engine.join_one(claim("n", 2)).await);
    other.release(&key("n", 1)).await;
    let hint = within("the poll finds the grant", engine.watch(&key("n", 2)).next()).await;
    assert!(matches!(hint, Some(Hint::Held(next)) if next > first), "{hint:?}");
    engine.release(&key("n", 2)).await;
    let (one, two) = (client(&pooler.url(), 30 * SECOND).await, client(&pooler.url(), 30 * SECOND).await);
    let guard = one.mutex("m").unwrap().lock().await.unwrap();
    let mutex = two.mutex("m").unwrap();
    let waits = tokio::spawn(async move { mutex.lock().await });
    until_query(&server, "SELECT count(*) FROM leasehold_claim", "2").await;
    guard.release().await.unwrap();
    within("it looks", waits).await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn an_uncontended_lock_is_durable_and_leaks_no_setting() {
    let server = Server::builder().option("synchronous_commit", "off").start().unwrap();
    let pooler = Pooler::with(&server, "default_pool_size = 1").unwrap();
    let engine = open(&format!("{}?schema=locks&timeout=60s", pooler.url())).await;
    server.sql("ALTER TABLE locks.distributed_locks ADD flush text DEFAULT current_setting('synchronous_commit')").unwrap();
    let stored = "SELECT flush FROM locks.distributed_locks UNION ALL SELECT name FROM locks.leasehold_claim";
    token(&engine.join_one(claim("m", 1)).await);
    assert_eq!(server.sql(stored).unwrap(), "on");
    engine.release(&key("m", 1)).await;
    assert_eq!(server.sql(stored).unwrap(), "");
    let mut other = PgConnection::connect_with(&settings(&pooler)).await.unwrap();
    let left = "SELECT FROM pg_settings WHERE setting <> reset_val AND name ~ 'enable_|search_path|lock_timeout|_commit'";
    assert_eq!(sqlx::raw_sql(left).fetch_all(&mut other).await.unwrap().len(), 0);
}

#[tokio::test]
async fn a_statement_pooler_that_closes_the_probed_connection_serves_locks() {
    let server = Server::start().unwrap();
    let pooler = Pooler::with(&server, "pool_mode = statement").unwrap();
    let without_tables = try_open(&pooler.url()).await.unwrap_err().to_string();
    assert!(without_tables.contains("connect to the server directly once"), "{without_tables}");
    drop(open(&server.url()).await);
    let engine = open(&pooler.url()).await;
    assert!(pooler.log().contains("not allowed in statement pooling"), "{}", pooler.log());
    let first = token(&engine.join_one(claim("n", 1)).await);
    ahead(&engine.join_one(claim("n", 2)).await);
    engine.release(&key("n", 1)).await;
    assert!(token(&engine.join_one(claim("n", 2)).await) > first);
}

/// Options for sqlx, without `extra_float_digits`, which PgBouncer does not accept.
fn settings(pooler: &Pooler) -> PgConnectOptions {
    pooler.url().parse::<PgConnectOptions>().unwrap().extra_float_digits(None)
}

/// If the pool has several free sessions, two connections can get a different one each, which resembles session pooling.
#[tokio::test]
async fn a_pooler_is_detected_with_any_number_of_sessions() {
    let server = Server::start().unwrap();
    for pooler in [Pooler::before(&server).unwrap(), Pooler::with(&server, "server_round_robin = 1").unwrap()]
    {
        let mut others = Vec::new();
        for _ in 0..3 {
            let mut other = PgConnection::connect_with(&settings(&pooler)).await.unwrap();
            sqlx::raw_sql("BEGIN; SELECT 1").execute(&mut other).await.unwrap();
            others.push(other);
        }
        for other in &mut others {
            sqlx::raw_sql("COMMIT").execute(other).await.unwrap();
        }
        assert_eq!(open(&pooler.url()).await.info().wakeups, Wakeups::Poll);
    }
    // With a pool of one session, no other connection gets a reply while one is in a transaction.
    let narrow = Pooler::with(&server, "default_pool_size = 1").unwrap();
    assert_eq!(open(&narrow.url()).await.info().wakeups, Wakeups::Poll);
}

#[tokio::test]
async fn session_pooling_keeps_notifications_unless_it_cannot_be_verified() {
    let server = Server::start().unwrap();
    let pooler = Pooler::with(&server, "pool_mode = session\nmax_client_conn = 3").unwrap();
    let url = pooler.url();
    let first = open(&url).await;
    assert_eq!(first.info().wakeups, Wakeups::Push);
    let second = ask(async || try_open(&format!("{url}?max_connections=1")).await).await;
    // The pooler refuses the second connection that this client opens for detection.
    let third = ask(async || try_open(&url).await).await;
    assert_eq!([second.info().wakeups, third.info().wakeups], [Wakeups::Poll; 2]);
    token(&third.join_one(claim("m", 1)).await);
}

#[tokio::test]
async fn a_pooled_session_with_another_isolation_level_is_refused() {
    let server = Server::start().unwrap();
    server.sql("ALTER ROLE leasehold SET default_transaction_isolation = 'serializable'").unwrap();
    let pooler = Pooler::before(&server).unwrap();
    let engine = open(&pooler.url()).await;
    let error = engine.try_join(claim("m", 1)).await.unwrap_err();
    insta::assert_snapshot!(error.to_string().replace(&pooler.port().to_string(), "PORT"));
}

/// The engine must not change the settings of a pooled session, because other clients share it.
#[tokio::test]
async fn the_role_statement_timeout_applies_behind_a_pooler() {
    let server = Server::start().unwrap();
    drop(open(&server.url()).await);
    before_each("INSERT", &server, "PERFORM pg_sleep(600)");
    server.sql("ALTER ROLE leasehold SET statement_timeout = '1s'").unwrap();
    let pooler = Pooler::before(&server).unwrap();
    let engine = ask(async || try_open(&pooler.url()).await).await;
    let expected = [("pooler", Warning, "transaction pooling"), ("limits", Warning, "after 1000 ms")];
    assert_finds(&engine, &expected).await;
    let error = engine.try_join(claim("m", 1)).await.unwrap_err();
    insta::assert_snapshot!(error.to_string().replace(&pooler.port().to_string(), "PORT"));
}

/// PgBouncer reports every failure of the server as a protocol violation.
#[tokio::test]
async fn a_waiter_behind_a_pooler_survives_a_server_restart() {
    let server = Server::start().unwrap();
    let pooler = Pooler::with(&server, "server_login_retry = 1").unwrap();
    let locks = client(&pooler.url(), 30 * SECOND).await;
    let guard = locks.mutex("m").unwrap().lock().await.unwrap();
    let mutex = locks.mutex("m").unwrap();
    let waits = tokio::spawn(async move { mutex.lock().await });
    until("it waits", async || server.sql("SELECT count(*) FROM leasehold_claim").unwrap() == "2").await;
    server.stop().unwrap();
    let refused = "closing because: server login has been failing";
    until("it looks, and is told so", async || pooler.log().contains(refused)).await;
    server.restart().unwrap();
    // Ignore the result: the release is retried, but may still report that the database is unavailable.
    within("the database is there again", guard.release()).await.ok();
    within("the next one gets it", waits).await.unwrap().unwrap().release().await.unwrap();
}

/// The request may have been applied, and PgBouncer does not say whether the session has ended.
#[tokio::test]
async fn a_request_lost_behind_a_pooler_has_an_unknown_outcome() {
    let server = Server::start().unwrap();
    drop(open(&server.url()).await);
    before_each("INSERT", &server, "PERFORM pg_sleep(600)");
    let pooler = Pooler::before(&server).unwrap();
    // The long timeout leaves time to kill the server while the request is in flight.
    let engine = open(&format!("{}?timeout=60s", pooler.url())).await;
    let joining = tokio::spawn(engine.join(&[claim("m", 1)]));
    let sleeps = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    until("it is at it", async || server.sql(sleeps).unwrap() == "1").await;
    server.kill().unwrap();
    let error = within("it fails", joining).await.unwrap().remove(0).unwrap_err();
    assert_eq!((error.is_transient(), error.outcome()), (true, Outcome::Unknown), "{error:?}");
}
