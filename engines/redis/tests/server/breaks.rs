//! What docs/engines/redis.md says breaks exclusion, or the order of tokens: each as it happens, and what a fence makes of it. What a
//! fail-over breaks is in `sentinel.rs`.

use leasehold_testkit::crash::a_lost_hold_is_fenced;
use leasehold_testkit::redis::Redis as Server;

use crate::support::*;

const HOUR: f64 = 3600.0;

/// Another gets the lock that somebody believes to hold.
async fn two_hold(server: &Server, event: impl FnOnce(&Server)) {
    let (first, second) = (client(&server.url(), LONG).await, client(&server.url(), LONG).await);
    a_lost_hold_is_fenced(&first, &second, || event(server)).await;
}

#[tokio::test]
async fn a_clock_that_steps_forward_ends_what_is_believed_in() {
    let server = Server::builder().fake_clock().start().unwrap();
    two_hold(&server, |server| server.shift_clock(2.0 * HOUR).unwrap()).await;
}

#[tokio::test]
async fn what_somebody_deletes_is_held_no_more() {
    for command in ["FLUSHALL", "DEL lock:m"] {
        two_hold(&Server::start().unwrap(), |server| drop(server.ask(command))).await;
    }
}

/// The tokens of one who holds before something happens, and of two who hold after it: over the same connection, and over a
/// new one.
async fn around(server: &Server, event: impl FnOnce(u64)) -> [u64; 3] {
    let engine = open(&server.url()).await;
    // So that there are some between.
    for id in 1..100 {
        next_token(&engine, "r", id).await;
    }
    let before = next_token(&engine, "r", 100).await;
    event(before);
    let after = next_token(&engine, "r", 101).await;
    [before, after, next_token(&open(&server.url()).await, "r", 102).await]
}

#[tokio::test]
async fn tokens_fall_if_data_is_lost_and_the_clock_is_behind() {
    // As after a clock that was wrong has been set right; and the counter alone is enough.
    for delete in ["FLUSHALL", "DEL COUNTER"] {
        let server = Server::builder().fake_clock().start().unwrap();
        server.shift_clock(HOUR).unwrap();
        let [before, after, anew] = around(&server, |_| {
            server.shift_clock(0.0).unwrap();
            server.ask(&delete.replace("COUNTER", &server.counter()));
        })
        .await;
        assert!(after < anew && anew < before, "{after}, {anew} after {before}");
        fence_refuses(after, before).await;
    }
}

#[tokio::test]
async fn tokens_fall_if_the_counter_is_set_back_and_the_clock_is_behind() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.shift_clock(HOUR).unwrap();
    let [before, after, _] = around(&server, |before| {
        server.shift_clock(0.0).unwrap();
        server.ask(&format!("SET {} {}", server.counter(), before - 50));
    })
    .await;
    assert_eq!(after, before - 49);
    fence_refuses(after, before).await;
}

#[tokio::test]
async fn tokens_rise_after_a_server_was_briefly_the_replica_of_one_that_is_behind() {
    let server = Server::start().unwrap();
    next_token(&open(&server.url()).await, "r", 1000).await;
    let behind = Server::builder().replica_of(&server).start().unwrap();
    behind.await_in_sync().unwrap();
    behind.ask("REPLICAOF NO ONE");
    let [before, after, anew] = around(&server, |_| {
        server.ask(&format!("REPLICAOF 127.0.0.1 {}", behind.port()));
        server.await_in_sync().unwrap();
        server.ask("REPLICAOF NO ONE");
    })
    .await;
    assert!(before < after && after < anew, "{after}, {anew} after {before}");
}
