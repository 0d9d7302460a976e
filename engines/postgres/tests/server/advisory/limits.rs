//! Clients leave room for other programs on the server.

use leasehold_core::examine::Severity;
use leasehold_core::{Claim, Engine, ErrorKind, Query};
use leasehold_testkit::findings::assert_finds;
use leasehold_testkit::postgres::Postgres as Server;

use super::*;
use crate::support::{CONNECTIONS, assert_says, claim, grants, key, token, until, within};

#[tokio::test]
async fn clients_fill_at_most_half_of_the_lock_table() {
    let server = Server::start().unwrap();
    let url = format!("{}?timeout=60s", url(&server));
    let engines = [open(&url).await, open(&url).await];
    assert_finds(&engines[0], &[]).await;
    let mut refusals = Vec::new();
    for (engine, from) in engines.iter().zip([0, 2000]) {
        let claims: Vec<_> = (from..from + 2000).map(|id| claim(&format!("m{id}"), id + 1)).collect();
        for batch in claims.chunks(1000) {
            refusals.extend(engine.join(batch).await.into_iter().filter_map(Result::err));
        }
    }
    // Half of 64 entries for each of 100 connections.
    assert_eq!(refusals.len(), 4000 - 3200);
    assert_eq!(refusals[0].kind(), ErrorKind::QueueFull);
    assert_says(&refusals[0].to_string(), "max_locks_per_transaction");
    assert_finds(&engines[0], &[("limits", Severity::Warning, "has 3200 advisory locks")]).await;
    server.sql("CREATE TABLE orders (id int PRIMARY KEY)").unwrap();
    engines[1].release(&key("m2000", 2001)).await;
    token(&engines[1].join_one(claim("another", 5000)).await);
}

#[tokio::test]
async fn waiters_leave_connection_slots_free_and_still_acquire() {
    const WAITERS: u128 = 10;
    // Twelve slots are not reserved, and waiters may open connections until nine of them are in use.
    let server = Server::builder().option("max_connections", "15").start().unwrap();
    let url = format!("{}?waiters=100&timeout=60s", url(&server));
    let (holder, waiter) = (open(&url).await, client(&url).await);
    let name = |id: u128| format!("m{id}");
    let mut waits = Vec::new();
    for id in 1..=WAITERS {
        token(&holder.join_one(Claim { ttl: 600 * SECOND, ..claim(&name(id), id) }).await);
    }
    for id in 1..=WAITERS {
        let mutex = waiter.mutex(&name(id)).unwrap();
        waits.push(tokio::spawn(async move { mutex.lock().await.map(drop) }));
    }
    // The server counts a connection that the client closes again as abandoned.
    let settled = "SELECT sessions_abandoned > 0 AND numbackends <= 10 AND EXISTS (SELECT FROM pg_locks WHERE NOT granted)
                     FROM pg_stat_database WHERE datname = current_database()";
    until("the waiters give connections back", async || {
        server.sql(settled).is_ok_and(|output| output == "t")
    })
    .await;
    drop(holder);
    for wait in waits {
        within("every waiter gets its lock", wait).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn a_client_limited_to_one_connection_holds_and_polls() {
    let server = Server::start().unwrap();
    let holder = open(&url(&server)).await;
    token(&holder.join_one(Claim { ttl: 600 * SECOND, ..claim("m", 1) }).await);
    assert_eq!(server.sql(CONNECTIONS).unwrap(), "1");
    server.sql(&format!("CREATE USER clerk CONNECTION LIMIT 1; {}", grants("clerk").concat())).unwrap();
    let ((), warnings) = leasehold_core::warnings::examine(async {
        let waiter = client(&of(&server.url_of("clerk"))).await;
        let (held, mutex) = (waiter.mutex("n").unwrap().lock().await.unwrap(), waiter.mutex("m").unwrap());
        let waits = tokio::spawn(async move { mutex.lock().await.map(drop) });
        until("a connection is refused", async || server.log().contains("too many connections for role"))
            .await;
        drop(holder);
        within("the waiter polls", waits).await.unwrap().unwrap();
        held.release().await.unwrap();
    })
    .await;
    assert_eq!(warnings.iter().filter(|found| found.to_string().contains("connection limit")).count(), 1);
}

#[tokio::test]
async fn a_lock_of_a_prepared_transaction_is_listed() {
    let server = Server::builder().option("max_prepared_transactions", "1").start().unwrap();
    let engine = open(&url(&server)).await;
    server.sql("BEGIN; SELECT pg_advisory_xact_lock(7); PREPARE TRANSACTION 'undecided'").unwrap();
    let page = engine.inspect(Query { limit: 10, ..Query::default() }, None).await.unwrap();
    assert_eq!(page.queues.iter().map(|queue| queue.name.as_str()).collect::<Vec<_>>(), ["#7"]);
}
