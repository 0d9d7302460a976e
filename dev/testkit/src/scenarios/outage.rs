//! The database restarts, stalls, fails over or loses its data.

use leasehold_core::{Client, Engine, Guard, Outcome, Result, Token};

use super::{Database, client};
use crate::events::{SECOND, ask, until, within};
use crate::requests::{One, claim, key, token};

/// A holder and a waiter both survive a restart.
pub async fn restart_keeps_holder_and_waiter<E: Engine>(
    server: &impl Database,
    open: impl AsyncFn(&str) -> Result<E>,
) {
    let locks = client(open(&server.url()).await, 20 * SECOND);
    let guard = locks.mutex("m").unwrap().lock().await.unwrap();
    let mutex = locks.mutex("m").unwrap();
    let waits = tokio::spawn(async move { mutex.lock().await });
    server.restart().unwrap();
    assert!(guard.is_valid());
    // The release may report a lost connection. The client retries it in the background.
    within("the database is back", guard.release()).await.ok();
    let next = within("the waiter gets the lock", waits).await.unwrap().unwrap();
    next.release().await.unwrap();
}

/// A request to a paused database times out with an unknown outcome, and the hold survives.
pub async fn pause_times_out_and_keeps_the_hold<E: Engine>(
    server: &impl Database,
    open: impl AsyncFn(&str) -> Result<E>,
) {
    drop(open(&server.url()).await.unwrap());
    // The tables exist now. On a slow machine any request can exceed this timeout, so each is retried.
    let engine = ask(async || open(&format!("{}?timeout=300ms", server.url())).await).await;
    let first = token(&ask(async || engine.try_join(claim("m", 1)).await).await);
    server.pause().unwrap();
    let error = engine.try_refresh(&key("m", 1), 30 * SECOND).await.unwrap_err();
    assert_eq!((error.is_transient(), error.outcome()), (true, Outcome::Unknown), "{error:?}");
    server.resume().unwrap();
    let standing = ask(async || engine.try_refresh(&key("m", 1), 30 * SECOND).await).await;
    assert_eq!(token(&standing), first);
}

/// A holder and a waiter both survive a failover to a replica that has their claims. `fail_over` kills the primary and
/// promotes the replica. Returns the first holder's token and the waiter's guard.
pub async fn failover_keeps_holder_and_waiter(
    locks: &Client,
    replica: &impl Database,
    fail_over: impl FnOnce(),
) -> (Token, Guard) {
    let guard = locks.mutex("m").unwrap().lock().await.unwrap();
    let mutex = locks.mutex("m").unwrap();
    let waits = tokio::spawn(async move { mutex.lock().await });
    // This stands in for synchronous replication. The query fails until the replica has the tables.
    let claims = || replica.query("SELECT COUNT(*) FROM leasehold_claim");
    until("the replica has both claims", async || claims().is_ok_and(|count| count == "2")).await;
    fail_over();
    assert!(guard.is_valid());
    let held = guard.token();
    // The release may report a lost connection. The client retries it in the background.
    within("there is a new primary", guard.release()).await.ok();
    let next = within("the waiter gets the lock", waits).await.unwrap().unwrap();
    assert!(next.token() > held, "{} after {held}", next.token());
    (held, next)
}

/// Tokens keep rising after the statements in `wipe` have dropped all tables.
pub async fn tokens_rise_after_data_loss<E: Engine>(
    server: &impl Database,
    open: impl AsyncFn(&str) -> Result<E>,
    wipe: &str,
) {
    let before = token(&open(&server.url()).await.unwrap().join_one(claim("m", 1)).await);
    server.query(wipe).unwrap();
    let after = token(&open(&server.url()).await.unwrap().join_one(claim("m", 2)).await);
    assert!(after > before, "{after} after {before}");
}
