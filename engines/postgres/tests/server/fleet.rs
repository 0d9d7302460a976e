//! What a long queue costs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::StreamExt;
use futures_util::future::join_all;
use leasehold_core::examine::Severity;
use leasehold_core::{Claim, Engine, Hint};
use leasehold_testkit::findings::Findings;
use leasehold_testkit::postgres::Postgres as Server;

use crate::support::*;

/// A call of `leasehold_work` that renews one claim of the lock `m`.
fn renewal(id: u128) -> String {
    format!(
        "leasehold_work(false, '', '{{}}', '{{}}', '{{}}', '{{}}', '{{}}', '{{}}', '{{}}', '{{}}', '{{m}}', '{{{id:032x}}}',
                        '{{30000000}}', '{{}}', '{{}}', '{{}}')"
    )
}

#[tokio::test]
async fn releases_read_the_head_and_other_requests_scan_once() {
    for capacity in [1, 5] {
        assert_rows_read(capacity).await;
    }
}

async fn assert_rows_read(capacity: u32) {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let engine = try_open_in(&server.url(), without_hedges()).await.unwrap();
    engine.join(&(1..=1000).map(|id| Claim { capacity, ..claim("m", id) }).collect::<Vec<_>>()).await;
    // The statistics of an empty table must not mislead the planner.
    server
        .sql("UPDATE pg_class SET reltuples = 0, relpages = 1 WHERE relname LIKE 'leasehold_claim%'")
        .unwrap();
    let rows_read = |call: &str| {
        let counted = format!(
            "BEGIN; SET enable_seqscan = off; SET enable_bitmapscan = off; SET plan_cache_mode = force_generic_plan;
             SELECT count(*) FROM {call};
             SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = 'leasehold_claim'; COMMIT"
        );
        server.sql(&counted).unwrap().lines().filter_map(|line| line.parse::<u32>().ok()).next_back().unwrap()
    };
    let release = |id: u128| format!("leasehold_unlock('', '{{m}}', '{{{id:032x}}}')");
    let join = format!(
        "leasehold_lock('', '{{m}}', ARRAY[repeat('f', 32)], '{{{capacity}}}', '{{1}}', '{{30000000}}', '{{them}}')"
    );
    for (call, most) in
        [(release(1), 20), (release(500), 20), (renewal(2), 20), (renewal(100), 120), (join, 1020)]
    {
        let read = rows_read(&call);
        assert!((1..=most).contains(&read), "{read} rows for {call}");
    }
    token(&engine.look(&key("m", 2)).await);
    assert_eq!(ahead(&engine.look(&key("m", 1000)).await), 997);
}

#[tokio::test]
async fn an_uncommitted_renewal_neither_blocks_releases_nor_outlives_the_row() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock_at(2_000_000_000_000_000).unwrap();
    let engine = try_open_in(&server.url(), without_hedges()).await.unwrap();
    let short = |id| Claim { ttl: 2 * SECOND, ..claim("m", id) };
    engine.join(&[claim("m", 1), short(2), claim("m", 3)]).await;
    server.stop_clock_at(2_000_000_001_000_000).unwrap();
    let mut renewing = open_transaction(&server, &format!("SELECT FROM {}", renewal(3))).await;
    // The fast path and the general function both shorten the expiry.
    engine.release(&key("m", 1)).await;
    token(&engine.join_one(short(2)).await);
    sqlx::raw_sql("COMMIT").execute(&mut renewing).await.unwrap();
    let covered =
        "SELECT expires_at = max(deadline) FROM distributed_locks, leasehold_claim GROUP BY expires_at";
    assert_eq!(server.sql(covered).unwrap(), "t");
}

#[tokio::test]
async fn distant_waiters_poll_first_and_idle_clients_stop_listening() {
    let server = Server::builder().option("log_statement", "all").start().unwrap();
    let engine = open(&format!("{}?timeout=60s", server.url())).await;
    // The repeated join moves the holder into the queue.
    for _ in 0..2 {
        token(&engine.join_one(claim("m", 1)).await);
    }
    let hundred = "INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, revoked, owner)
        SELECT 'm', nextval('leasehold_token'), md5(nth::text), '', 1, 1, '1 h', '0', now(), now() + '1 h', '-infinity', false, ''
          FROM generate_series(2, 100) nth";
    server.sql(hundred).unwrap();
    assert_eq!(ahead(&engine.join_one(claim("m", 2)).await), 100);
    // The queue does not move, so listening is cheap.
    assert_eq!(within("it listens", engine.watch(&key("m", 2)).next()).await, Some(Hint::Look));
    let log = server.log();
    assert_says(log.split_once(": LISTEN ").unwrap().0, "(name, id, floor, nth)");
    engine.release(&key("m", 2)).await;
    until("it stops listening", async || server.log().contains(": UNLISTEN ")).await;
}

#[tokio::test]
async fn the_first_waiter_of_a_large_semaphore_listens_at_once() {
    let server = Server::builder().option("log_statement", "all").start().unwrap();
    let engine = open(&format!("{}?timeout=60s", server.url())).await;
    let permit = |id| Claim { capacity: 100, ..claim("s", id) };
    engine.join(&(1..=100).map(permit).collect::<Vec<_>>()).await;
    assert_eq!(ahead(&engine.join_one(permit(101)).await), 100);
    assert_eq!(within("it listens", engine.watch(&key("s", 101)).next()).await, Some(Hint::Look));
    assert!(
        !server.log().split_once(": LISTEN ").unwrap().0.contains("(name, id, floor, nth)"),
        "it polled first"
    );
}

/// This also runs on the functions of an older schema, as a role that may not upgrade them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn separate_clients_take_turns() {
    let server = Server::builder().option("fsync", "off").start().unwrap();
    server.sql(RELEASED).unwrap();
    server
        .sql(&format!(
            "TRUNCATE distributed_locks, leasehold_claim; CREATE USER clerk; {}",
            grants("clerk").concat()
        ))
        .unwrap();
    let clerk = server.url_of("clerk");
    Findings::of(&open(&clerk).await).await.has("schema", Severity::Warning, "leasehold schema postgres");
    for url in [clerk, server.url()] {
        let clients = join_all((0..12).map(|_| client(&url, 30 * SECOND))).await;
        let last = Arc::new(AtomicU64::new(0));
        let turns = clients.iter().map(|client| {
            let (mutex, last) = (client.mutex("m").unwrap(), Arc::clone(&last));
            tokio::spawn(async move {
                for _ in 0..10 {
                    let guard = mutex.lock().await.unwrap();
                    assert!(last.swap(guard.token().get(), Ordering::SeqCst) < guard.token().get());
                }
            })
        });
        for turn in within("all have their turns", join_all(turns)).await {
            turn.unwrap();
        }
        join_all(clients.iter().map(|client| client.shutdown(BOUND))).await;
    }
}
