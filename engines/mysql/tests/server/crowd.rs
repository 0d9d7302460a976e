//! On a crowded server, a batch saves calls of the general procedure.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::clock::BootClock;
use leasehold_core::engine::{Left, Refusal};
use leasehold_core::{Claim, Clock, Engine, Standing};
use leasehold_mysql::MySql;
use leasehold_testkit::fast_paths::{Fault, Filter};
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};
use mysql_async::prelude::Queryable;

use crate::support::*;
use crate::tries::BUSY;

/// A server with a stopped clock, another client, and an engine that has just found a row locked. The filter can break its reads.
async fn crowded(flavour: Flavour) -> (Server, MySql, MySql, Arc<Filter>) {
    let server = Server::builder().flavour(flavour).fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    // The read must not depend on the database's character set.
    server.run("ALTER DATABASE leasehold CHARACTER SET utf16").unwrap();
    let filter = Filter::before(server.addr(), "SELECT l.lock_name IS NOT NULL");
    let url = |addr| format!("mysql://root@{addr}/leasehold?sslmode=disable&listen=off&timeout=60s");
    let (other, engine) = (open(&url(server.addr())).await, open(&url(filter.addr)).await);
    let mut conn = connect(&server).await;
    conn.query_drop("BEGIN; INSERT INTO distributed_locks VALUES ('locked', '', NOW(6), NOW(6))")
        .await
        .unwrap();
    let unlock = async {
        until_query(&server, "SELECT COUNT(*) FROM leasehold_claim WHERE name = 'beside'", "1").await;
        conn.query_drop("ROLLBACK").await.unwrap();
    };
    drop(tokio::join!(engine.join(&[permit("beside", 901), permit("locked", 902)]), unlock));
    (server, other, engine, filter)
}

fn permit(name: &str, id: u128) -> Claim {
    share(name, id, (1, 2))
}

fn claims(names: &[&str], first_id: u128) -> Vec<Claim> {
    names.iter().zip(first_id..).map(|(name, id)| claim(name, id)).collect()
}

async fn requests_without_an_effect_call_no_procedure(flavour: Flavour) {
    let (server, other, engine, _) = crowded(flavour).await;
    let (names, mut conn) = (["a", "b", "c", "d"], connect(&server).await);
    other.join(&claims(&names, 1)).await;
    ahead(&other.join_one(claim("a", 5)).await);
    let before = status_counter(&mut conn, "Com_call_procedure").await;
    let tries = claims(&names, 10);
    assert!(engine.try_claim(&tries).await.into_iter().all(|standing| standing.unwrap() == BUSY));
    let leaves: Vec<_> = tries.into_iter().map(Claim::into_leave).collect();
    assert!(engine.leave(&leaves).await.into_iter().all(|left| left.unwrap() == Left::Missing));
    assert_eq!(status_counter(&mut conn, "Com_call_procedure").await, before);

    // One batch of free locks ends the reads.
    let mut reads = async |names, first_id| {
        let before = status_counter(&mut conn, "Com_select").await;
        engine.join(&claims(names, first_id)).await.iter().for_each(|held| _ = token(held.as_ref().unwrap()));
        status_counter(&mut conn, "Com_select").await - before
    };
    assert!(reads(&["e", "f", "g", "h"], 20).await > reads(&["i", "j", "k", "l"], 30).await);
}

async fn requests_with_an_effect_are_applied(flavour: Flavour) {
    let (server, other, engine, _) = crowded(flavour).await;
    let held = claims(&["expired", "expired queue", "own", "released", "set back", "waiting", "wider"], 1);
    other.join(&held).await;
    other.join(&[claim("expired queue", 10), claim("waiting", 11), permit("permit", 12)]).await;
    server
        .run(
            "UPDATE distributed_locks SET expires_at = NOW(6) - INTERVAL 1 SECOND WHERE lock_name LIKE 'expired%';
             UPDATE leasehold_claim SET deadline = 1 WHERE name LIKE 'expired%';
             UPDATE distributed_locks SET expires_at = expires_at + INTERVAL 1 DAY WHERE lock_name = 'set back';
             UPDATE leasehold_claim SET deadline = deadline + 86400000000 WHERE name = 'set back'",
        )
        .unwrap();
    let mut tries = claims(&["expired", "expired queue", "released", "free"], 20);
    tries.extend([held[2].clone(), permit("permit", 30)]);
    tries.extend([claim("set back", 31), claim("waiting", 11), permit("wider", 32)]);
    let (left, tried) = tokio::join!(engine.leave(&[held[3].clone().into_leave()]), engine.try_claim(&tries));
    assert_eq!(left[0].as_ref().unwrap(), &Left::Done);
    let tried: Vec<_> = tried.into_iter().map(Result::unwrap).collect();
    assert!(tried[..6].iter().all(|standing| matches!(standing, Standing::Held { .. })), "{tried:?}");
    assert_eq!(tried[6..], [BUSY, BUSY, Standing::Refused(Refusal::Capacity { current: 1 })]);
    let unchanged = "SELECT (SELECT COUNT(*) FROM leasehold_claim WHERE NOT held)
                          + (SELECT COUNT(*) FROM distributed_locks WHERE expires_at > NOW() + INTERVAL 12 HOUR)";
    assert_eq!(server.run(unchanged).unwrap(), "0");
}

/// The procedure is the only way for these claims, so a read cannot choose a better one.
async fn permits_of_held_semaphores_end_the_reads(flavour: Flavour) {
    let (_server, other, engine, filter) = crowded(flavour).await;
    let permits = |first_id: u128| -> Vec<Claim> {
        ["a", "b", "c", "d"].iter().zip(first_id..).map(|(name, id)| share(name, id, (1, 3))).collect()
    };
    other.join(&permits(1)).await;
    for first_id in [10, 20] {
        engine.join(&permits(first_id)).await.iter().for_each(|held| _ = token(held.as_ref().unwrap()));
    }
    assert_eq!(filter.set(None), 1);
}

#[tokio::test]
async fn batches_are_small_only_while_the_server_is_crowded() {
    let (server, other, engine, filter) = crowded(Flavour::MariaDb).await;
    let many = |prefix: &str, first_id: u128| -> Vec<Claim> {
        (0..64).map(|n| claim(&format!("{prefix}{n}"), first_id + n)).collect()
    };
    other.join(&many("held", 1)).await;
    let tries = join_all(many("held", 100).chunks(1).map(|claim| engine.try_claim(claim))).await;
    assert!(tries.into_iter().flatten().all(|standing| standing.unwrap() == BUSY));
    assert_eq!(filter.set(None), 4, "each batch begins with a read");

    engine.join(&many("first free", 200)).await;
    let mut conn = connect(&server).await;
    let before = status_counter(&mut conn, "Com_insert").await;
    join_all(many("free", 300).chunks(1).map(|claim| engine.join(claim))).await;
    assert!((1..4).contains(&(status_counter(&mut conn, "Com_insert").await - before)));
}

#[tokio::test]
async fn a_burst_long_after_a_collision_goes_in_large_batches() {
    let (server, _other, engine, filter) = crowded(Flavour::MariaDb).await;
    let mut conn = connect(&server).await;
    BootClock.sleep_until(BootClock.now() + Duration::from_secs(5)).await;
    let before = status_counter(&mut conn, "Com_insert").await;
    let free: Vec<Claim> = (1..=64).map(|n| claim(&format!("free{n}"), n)).collect();
    join_all(free.chunks(1).map(|claim| engine.join(claim))).await;
    assert!((1..4).contains(&(status_counter(&mut conn, "Com_insert").await - before)));
    assert_eq!(filter.set(None), 0);
}

#[tokio::test]
async fn a_broken_read_fails_no_request() {
    for fault in [Fault::Refuse, Fault::Answer(b"")] {
        let (_server, other, engine, filter) = crowded(Flavour::MariaDb).await;
        other.join(&claims(&["a", "b", "c"], 1)).await;
        filter.set(Some(fault));
        let tried = engine.try_claim(&claims(&["a", "b", "c", "free"], 10)).await;
        let tried: Vec<_> = tried.into_iter().map(Result::unwrap).collect();
        assert_eq!(tried[..3], [BUSY, BUSY, BUSY], "{fault:?}");
        token(&tried[3]);
        assert_eq!(filter.set(None), 1, "{fault:?}");
    }
}

async fn all_cases(flavour: Flavour) {
    requests_without_an_effect_call_no_procedure(flavour).await;
    requests_with_an_effect_are_applied(flavour).await;
    permits_of_held_semaphores_end_the_reads(flavour).await;
}

#[tokio::test]
async fn on_mariadb() {
    all_cases(Flavour::MariaDb).await;
}

#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn on_mysql() {
    all_cases(Flavour::MySql).await;
}
