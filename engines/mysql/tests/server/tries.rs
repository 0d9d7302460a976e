//! What a try costs the server, and how it works with the procedures of schema 104.

use std::borrow::Borrow;

use leasehold_core::engine::Refusal;
use leasehold_core::{Claim, Engine, Standing};
use leasehold_mysql::{MySql, SCHEMA};
use leasehold_testkit::mariadb::MariaDb as Server;
use mysql_async::prelude::Queryable;

use crate::proxy::CountingProxy;
use crate::support::*;

pub(crate) const BUSY: Standing = Standing::Refused(Refusal::Busy);

pub(crate) async fn try_one(engine: &MySql, claim: impl Borrow<Claim>) -> Standing {
    engine.try_claim(std::slice::from_ref(claim.borrow())).await.remove(0).unwrap()
}

/// Pairs of conflicting claims, each as weight and capacity: a holder, and a try that it blocks. They cover mutexes,
/// semaphores, and a reader with a writer in both orders.
const CONFLICTS: [[(u32, u32); 2]; 4] =
    [[(1, 1), (1, 1)], [(2, 3), (2, 3)], [(1, 1000), (1000, 1000)], [(1000, 1000), (1, 1000)]];

#[tokio::test]
async fn a_try_and_its_release_are_one_round_trip_each() {
    let server = Server::start().unwrap();
    let proxy = CountingProxy::before(server.addr());
    let url = format!("mysql://root@{}/leasehold?sslmode=disable&timeout=60s", proxy.addr);
    let (engine, other) = (open(&url).await, open(&format!("{}?listen=off", server.url())).await);
    // This prepares the statements, and leaves a waiter in the database.
    engine.release(&key("another", 3)).await;
    token(&try_one(&engine, claim("another", 1)).await);
    ahead(&other.join_one(claim("another", 2)).await);
    for (nth, [held, tried]) in CONFLICTS.into_iter().enumerate() {
        let (name, before) = (nth.to_string(), proxy.requests());
        let first = token(&other.join_one(share(&name, 10, held)).await);
        assert_eq!(try_one(&engine, share(&name, 11, tried)).await, BUSY);
        other.release(&key(&name, 10)).await;
        assert!(token(&try_one(&engine, share(&name, 12, tried)).await) > first);
        engine.release(&key(&name, 12)).await;
        assert_eq!(proxy.requests() - before, 3, "{held:?} and {tried:?}");
    }
    server.run("INSERT INTO distributed_locks VALUES ('expired', 'plain', NOW(6), NOW(6))").unwrap();
    let before = proxy.requests();
    token(&try_one(&engine, claim("expired", 13)).await);
    assert_eq!(proxy.requests() - before, 1);
}

#[tokio::test]
async fn a_refused_try_writes_nothing_and_needs_no_row_lock() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let (engine, mut conn) = (open(&format!("{}?listen=off", server.url())).await, connect(&server).await);
    let mut tries = vec![claim("foreign", 1), share("queue", 2, (1, 3))];
    server
        .run("INSERT INTO distributed_locks VALUES ('foreign', 'plain', NOW() + INTERVAL 1 HOUR, NOW())")
        .unwrap();
    token(&engine.join_one(share("queue", 3, (1, 3))).await);
    ahead(&engine.join_one(share("queue", 4, (3, 3))).await);
    for (id, [held, tried]) in (10..).zip(CONFLICTS) {
        token(&engine.join_one(share(&id.to_string(), id, held)).await);
        tries.push(share(&id.to_string(), 10 + id, tried));
    }
    conn.query_drop("BEGIN; SELECT 1 FROM distributed_locks FOR UPDATE").await.unwrap();
    let mut writes = async || {
        let token: u64 = conn.query_first("SELECT NEXTVAL(leasehold_token)").await.unwrap().unwrap();
        let mut rows = 0;
        for counter in ["Handler_write", "Handler_update", "Handler_delete"] {
            rows += status_counter(&mut conn, counter).await;
        }
        (token, rows)
    };
    let (last_token, rows) = writes().await;
    for tried in &tries {
        assert_eq!(try_one(&engine, tried).await, BUSY, "{tried:?}");
    }
    let answers = engine.try_claim(&tries).await;
    assert!(answers.iter().all(|answer| matches!(answer, Ok(BUSY))), "{answers:?}");
    assert_eq!(writes().await, (last_token + 1, rows));
}

#[tokio::test]
async fn a_try_that_meets_an_uncommitted_holder_waits_for_the_outcome() {
    let server = Server::start().unwrap();
    let (engine, mut conn) = (open(&server.url()).await, connect(&server).await);
    for (name, end) in [("kept", "COMMIT"), ("undone", "ROLLBACK")] {
        let insert = format!(
            "INSERT INTO distributed_locks VALUES ('{name}', 'plain', NOW() + INTERVAL 1 HOUR, NOW())"
        );
        conn.query_drop(format!("BEGIN; {insert}")).await.unwrap();
        let calls = status_counter(&mut conn, "Com_call_procedure").await;
        let finish = async {
            until("the try has met the row", async || {
                status_counter(&mut conn, "Com_call_procedure").await > calls
            })
            .await;
            conn.query_drop(end).await.unwrap();
        };
        let tried = ask(async || engine.try_claim(&[claim(name, 1)]).await.remove(0));
        let (standing, ()) = tokio::join!(tried, finish);
        assert_eq!(standing == BUSY, end == "COMMIT", "{standing:?}");
    }
}

/// A user that may not replace the procedures keeps those of schema 104, as every user does on MySQL.
#[tokio::test]
async fn a_try_is_queued_until_the_procedures_are_upgraded() {
    let server = Server::start().unwrap();
    server.run(include_str!("../../../../dev/compat/fixtures/mariadb-104/dump.sql")).unwrap();
    server.run(&format!("CREATE USER clerk; {}", grants("clerk").join("\n"))).unwrap();
    let engine = open(&url_of(&server, "clerk")).await;
    let held = token(&try_one(&engine, claim("m", 1)).await);
    assert_eq!(ahead(&try_one(&engine, claim("m", 2)).await), 1);
    server.run(&SCHEMA).unwrap();
    assert_eq!(try_one(&engine, claim("m", 3)).await, BUSY);
    assert_eq!(token(&engine.look(&key("m", 1)).await), held);
}
