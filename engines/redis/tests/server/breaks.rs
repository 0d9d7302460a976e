//! Reproduces the events that break exclusion or token order according to docs/engines/redis.md, and checks how a fence
//! reacts. Failovers are tested in `sentinel.rs`.

use leasehold_testkit::crash::{DELETE_ALL, a_lost_hold_is_fenced};
use leasehold_testkit::redis::Redis as Server;

use crate::support::*;

const HOUR: f64 = 3600.0;

/// Checks that after `event` a second client gets a lock which the first still considers valid, and that a fence
/// refuses the first.
async fn check_two_holders(server: &Server, event: impl FnOnce(&Server)) {
    let (first, second) = (client(&server.url(), LONG).await, client(&server.url(), LONG).await);
    a_lost_hold_is_fenced(&first, &second, || event(server)).await;
}

#[tokio::test]
async fn a_forward_clock_step_allows_a_second_holder() {
    let server = Server::builder().fake_clock().start().unwrap();
    check_two_holders(&server, |server| server.shift_clock(2.0 * HOUR).unwrap()).await;
}

#[tokio::test]
async fn deleting_the_key_allows_a_second_holder() {
    for script in [DELETE_ALL, "redis.call('DEL', 'lock:m')"] {
        let delete = |server: &Server| drop(server.command(["EVAL", script, "0"]).unwrap());
        check_two_holders(&Server::start().unwrap(), delete).await;
    }
}

/// Returns three tokens: one from before `event`, one from after it over the same connection, and one from after it
/// over a new connection.
async fn tokens_around(server: &Server, event: impl FnOnce(u64)) -> [u64; 3] {
    let engine = open(&server.url()).await;
    // Issues many tokens first, so that a counter which goes back has room to fall.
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
    // Simulates a fast clock that is then corrected. Losing only the counter has the same effect as losing all data.
    for delete in ["FLUSHALL", "DEL COUNTER"] {
        let server = Server::builder().fake_clock().start().unwrap();
        server.shift_clock(HOUR).unwrap();
        let [before, after, reconnected] = tokens_around(&server, |_| {
            server.shift_clock(0.0).unwrap();
            server.ask(&delete.replace("COUNTER", &server.counter()));
        })
        .await;
        assert!(after < reconnected && reconnected < before, "{after}, {reconnected} after {before}");
        fence_refuses(after, before).await;
    }
}

#[tokio::test]
async fn tokens_fall_if_counter_and_clock_are_both_set_back() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.shift_clock(HOUR).unwrap();
    let [before, after, _] = tokens_around(&server, |before| {
        server.shift_clock(0.0).unwrap();
        server.ask(&format!("SET {} {}", server.counter(), before - 50));
    })
    .await;
    assert_eq!(after, before - 49);
    fence_refuses(after, before).await;
}

#[tokio::test]
async fn tokens_rise_after_briefly_replicating_a_stale_server() {
    let server = Server::start().unwrap();
    next_token(&open(&server.url()).await, "r", 1000).await;
    let behind = Server::builder().replica_of(&server).start().unwrap();
    behind.await_in_sync().unwrap();
    behind.ask("REPLICAOF NO ONE");
    let [before, after, reconnected] = tokens_around(&server, |_| {
        server.ask(&format!("REPLICAOF 127.0.0.1 {}", behind.port()));
        server.await_in_sync().unwrap();
        server.ask("REPLICAOF NO ONE");
    })
    .await;
    assert!(before < after && after < reconnected, "{after}, {reconnected} after {before}");
}
