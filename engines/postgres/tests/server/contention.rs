//! Concurrent requests for one lock while commits are slow or other waiters are joining.
//!
//! A lock's gate is the advisory lock that joins and waiters' renewals take before they lock its row. See `leasehold_enter`.

use std::sync::Arc;

use futures_util::{FutureExt, StreamExt};
use leasehold_core::{Claim, Engine, Env, Hint, Manner, Moment, Refresh, Standing};
use leasehold_testkit::postgres::{Pooler, Postgres as Server};
use leasehold_testkit::time::ManualClock;

use crate::support::*;

const LOCK_GATE: &str = "SELECT pg_advisory_xact_lock(hashtextextended('m', 7810774602817235315))";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_await_their_commits_concurrently_with_the_row_unlocked() {
    let server = Server::builder().fake_clock().option("synchronous_commit", "off").start().unwrap();
    server.stop_clock().unwrap();
    let pooler = Pooler::before(&server).unwrap();
    let mut engines = Vec::new();
    for url in [server.url(), server.url(), server.url(), pooler.url()] {
        engines.push(try_open_in(&url, without_hedges()).await.unwrap());
    }
    let permit = |id| Claim { capacity: 3, ..claim("s", id) };
    engines[0].join(&[permit(1), permit(2)]).await;
    server.sql("ALTER ROLE leasehold SET synchronous_commit = on").unwrap();
    stall_commits(&server, true);
    until_commits_stall(&server).await;

    let renewal = [Refresh { claim: key("s", 1), ttl: 60 * SECOND, raise: None }];
    let requests: [&dyn Fn() -> _; 4] = [
        &|| engines[1].try_claim(&[permit(3)]),
        &|| engines[2].join(&[permit(4)]),
        &|| engines[3].join(&[permit(5)]),
        &|| engines[0].refresh(&renewal),
    ];
    let mut replies = Vec::new();
    for request in requests {
        replies.push(tokio::spawn(request()));
        until_query(&server, COMMITTING, &replies.len().to_string()).await;
    }
    let applied = "SELECT count(*), count(token), max(ttl) FROM leasehold_claim";
    assert_eq!(server.sql(applied).unwrap(), "5|3|00:01:00");
    assert!(replies.iter().all(|reply| !reply.is_finished()), "a reply has not waited for its commit");
    stall_commits(&server, false);
    let mut held = Vec::new();
    for reply in replies {
        held.push(matches!(
            within("it commits", reply).await.unwrap().remove(0).unwrap(),
            Standing::Held { .. }
        ));
    }
    assert_eq!(held, [true, false, false, true]);
}

/// Until the join is flushed, a crash could lose it, and the repeated join could be queued behind another holder.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_is_withheld_until_the_join_is_durable() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let engine = try_open_in(&server.url(), without_hedges()).await.unwrap();
    // This waiter makes the engine listen. Only watchers that already exist get the hint.
    let mut started = engine.watch(&key("other", 2));
    engine.join(&[claim("other", 1), claim("other", 2)]).await;
    assert_eq!(within("it listens", started.next()).await, Some(Hint::Look));
    drop(started);
    token(&engine.join_one(claim("m", 3)).await);
    stall_commits(&server, true);
    until_commits_stall(&server).await;
    let (mut hints, joining) = (engine.watch(&key("m", 4)), tokio::spawn(engine.join(&[claim("m", 4)])));
    until_query(&server, COMMITTING, "1").await;
    let release = "SELECT number FROM leasehold_unlock('', '{m}', ARRAY[lpad('3', 32, '0')])";
    let granted: u64 = server.sql(release).unwrap().parse().unwrap();
    // The server ends the session, so the engine never learns whether the join is durable.
    server
        .sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
        .unwrap();
    within("the join fails", joining).await.unwrap().remove(0).unwrap_err();
    stall_commits(&server, false);
    let channel = server.sql("SELECT peer FROM leasehold_claim WHERE name = 'm'").unwrap();
    let mut marker = engine.watch(&key("other", 2));
    let notify = format!(
        "SELECT pg_notify('{channel}', lpad('4', 32, '0') || ':{granted}');
         SELECT pg_notify('{channel}', id || ':' || seq) FROM leasehold_claim WHERE name = 'other' AND token IS NULL"
    );
    until("the notifications arrive", async || {
        server.sql(&notify).unwrap();
        matches!(marker.next().now_or_never(), Some(Some(Hint::Held(_))))
    })
    .await;
    assert_eq!(hints.next().now_or_never(), Some(Some(Hint::Look)));
}

#[tokio::test]
async fn holders_and_withdrawals_overtake_joins_blocked_at_the_gate() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let holder = try_open_in(&server.url(), without_hedges()).await.unwrap();
    let waiter = try_open_in(&server.url(), without_hedges()).await.unwrap();
    holder.join(&[claim("m", 1), claim("m", 2), claim("m", 4)]).await;
    let gate = open_transaction(&server, LOCK_GATE).await;
    assert_eq!(within("a waiter withdraws", try_one(&waiter, claim("m", 4))).await, BUSY);
    // A client that connects locks the token sequence.
    let connecting = open_transaction(&server, "SELECT pg_advisory_xact_lock(7810774602817235315)").await;
    let joining = tokio::spawn(waiter.join(&[claim("m", 3)]));
    until_query(&server, "SELECT count(*) FROM pg_locks WHERE NOT granted", "1").await;
    token(&within("the holder renews", holder.look(&key("m", 1))).await);
    within("the holder releases", holder.release(&key("m", 1))).await;
    drop((gate, connecting));
    assert_eq!(ahead(&within("the waiter joins", joining).await.unwrap().remove(0).unwrap()), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewing_a_removed_waiter_takes_the_gate_without_flushing() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let engine = try_open_in(&server.url(), without_hedges()).await.unwrap();
    engine.join(&[claim("m", 1), claim("m", 2)]).await;
    stall_commits(&server, true);
    until_commits_stall(&server).await;
    let gate = open_transaction(&server, LOCK_GATE).await;
    let renewal =
        tokio::spawn(engine.refresh(&[Refresh { claim: key("m", 3), ttl: 30 * SECOND, raise: None }]));
    until_query(&server, "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted", "1")
        .await;
    drop(gate);
    assert_eq!(within("it is answered", renewal).await.unwrap().remove(0).unwrap(), Standing::Gone);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_does_not_reconnect_while_the_gate_is_busy() {
    let server = Server::builder().option("log_statement", "all").start().unwrap();
    let clock = Arc::new(ManualClock::new(Moment::BOOT, 1));
    let env = Env { clock: clock.clone(), ..Env::system() };
    let engine = try_open_in(&format!("{}?timeout=60s", server.url()), env).await.unwrap();
    engine.join(&[claim("m", 1), claim("m", 2)]).await;
    let gate = open_transaction(&server, LOCK_GATE).await;
    let logged = |text| server.log().matches(text).count();
    let sessions = logged("SET plan_cache_mode");
    let renewal =
        tokio::spawn(engine.refresh(&[Refresh { claim: key("m", 2), ttl: 3 * SECOND, raise: None }]));
    // The client's clock advances only after a request has been answered and repeated.
    for _ in 0..5 {
        let calls = logged("CALL leasehold_request");
        until("it retries", async || logged("CALL leasehold_request") >= calls + 2).await;
        clock.advance(SECOND / 4);
    }
    drop(gate);
    within("it is answered", renewal).await.unwrap().remove(0).unwrap();
    assert_eq!(logged("SET plan_cache_mode"), sessions);
}

#[tokio::test]
async fn a_row_lock_timeout_logs_no_server_error() {
    let server = Server::start().unwrap();
    let engine = open(&format!("{}?timeout=2s", server.url())).await;
    engine.join(&[claim("m", 1), claim("m", 2)]).await;
    let _locked = open_transaction(&server, "SELECT FROM distributed_locks FOR UPDATE").await;
    let (holder, waiter) = (key("m", 1), key("m", 2));
    let (joined, renewed, left) = tokio::join!(
        engine.join(&[claim("m", 3)]),
        engine.try_refresh(&holder, 30 * SECOND),
        engine.try_leave(&waiter, Manner::Release)
    );
    for error in [joined[0].clone().unwrap_err(), renewed.unwrap_err(), left.unwrap_err()] {
        assert_says(&error.to_string(), "open transaction");
    }
    assert!(!server.log().contains("ERROR:"), "{}", server.log());
}
