//! How many connections a client uses.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use leasehold_core::clock::BootClock;
use leasehold_core::{Clock, Engine, Hint, warnings};
use leasehold_postgres::Postgres;
use leasehold_testkit::postgres::Postgres as Server;
use leasehold_testkit::proxy::{Proxy, Trap, Way};
use leasehold_testkit::time::{self, SkewedClock};
use sqlx::Connection;
use sqlx::postgres::PgConnection;

use crate::support::*;

const REFUSED: &str = "too many connections for role";

fn logins(server: &Server) -> usize {
    server.log().matches("application_name=leasehold").count()
}

/// Takes and releases 32 locks at once, as fast as it can, until `done`.
async fn load_until(engine: &Postgres, prefix: &str, done: impl Future<Output = ()>) {
    let cycle = async |nth: u128| {
        let name = format!("{prefix} {nth}");
        for id in (nth << 64)..u128::MAX {
            token(&engine.join_one(claim(&name, id)).await);
            engine.release(&key(&name, id)).await;
        }
    };
    tokio::select! {
        _ = join_all((1..=32).map(cycle)) => unreachable!("the load does not end"),
        () = done => {}
    }
}

/// Unlike a query through `psql`, this does not block the load.
async fn connections(probe: &mut PgConnection) -> i64 {
    sqlx::query_scalar(CONNECTIONS).fetch_one(probe).await.unwrap()
}

#[tokio::test]
async fn one_connection_holds_renews_waits_lists_and_passes_a_locked_row() {
    let server = Server::builder().option("log_connections", "on").start().unwrap();
    let url = server.url();
    let other = try_open_in(&url, without_hedges()).await.unwrap();
    let engine = try_open_in(&url, without_hedges()).await.unwrap();
    let held = token(&engine.join_one(claim("held", 1)).await);
    token(&other.join_one(claim("m", 2)).await);
    ahead(&engine.join_one(claim("m", 3)).await);
    let mut hints = engine.watch(&key("m", 3));
    assert_eq!(within("it listens", hints.next()).await, Some(Hint::Look));
    assert_eq!(listed(&engine, 10).await, ["held", "m"]);
    other.release(&key("m", 2)).await;
    assert!(matches!(within("it is notified", hints.next()).await, Some(Hint::Held(_))));
    token(&engine.look(&key("m", 3)).await);

    let mut blocker = PgConnection::connect(&url).await.unwrap();
    let keep = "BEGIN; SELECT FROM distributed_locks WHERE lock_name = 'm' FOR UPDATE";
    sqlx::raw_sql(keep).execute(&mut blocker).await.unwrap();
    let mut blocked = tokio::spawn(engine.join(&[claim("m", 4)]));
    let refusal = loop {
        assert_eq!(token(&engine.look(&key("held", 1)).await), held);
        if blocked.is_finished() {
            break (&mut blocked).await.unwrap().remove(0).unwrap_err();
        }
    };
    assert_says(&refusal.to_string(), "another transaction has locked a row");
    assert_eq!((logins(&server), server.sql(CONNECTIONS).unwrap().as_str()), (2, "2"));
}

/// The server drops the connection of a frozen machine, which learns of that only when it sends something.
#[tokio::test]
async fn a_try_succeeds_after_a_long_pause_and_reconnects_only_if_it_must() {
    let server = Server::builder().option("log_connections", "on").start().unwrap();
    let (proxy, clock) = (Proxy::before(server.addr(), 1).unwrap(), Arc::new(SkewedClock::default()));
    let url = server.url().replace(&server.addr().to_string(), &proxy.addr().to_string());
    let engine = try_open_in(&url, time::env(&clock)).await.unwrap();
    clock.skip(Duration::from_secs(60));
    token(&try_one(&engine, claim("a", 1)).await);
    assert_eq!(logins(&server), 1);

    clock.skip(Duration::from_secs(60));
    proxy.set_trap(Trap { way: Way::ToServer, skip: 0, cuts: true });
    token(&try_one(&engine, claim("b", 2)).await);
    assert!(proxy.has_caught());
}

#[tokio::test]
async fn sustained_load_opens_a_second_connection_which_closes_when_idle() {
    let server = Server::builder().option("fsync", "off").start().unwrap();
    let (engine, mut probe) =
        (open(&server.url()).await, PgConnection::connect(&server.url()).await.unwrap());
    load_until(&engine, "load", until("there are two", async || connections(&mut probe).await == 2)).await;
    until_query(&server, CONNECTIONS, "1").await;
    token(&engine.join_one(claim("m", 1)).await);
}

#[tokio::test]
async fn slow_listings_get_their_own_connection_if_allowed() {
    let server = Server::builder().option("log_connections", "on").start().unwrap();
    for (max, all_logins) in [(2, 1), (3, 3)] {
        let engine = open(&format!("{}?max_connections={max}&timeout=60s", server.url())).await;
        server.pause().unwrap();
        let resume = async {
            BootClock.sleep_until(BootClock.now() + SECOND / 4).await;
            server.resume().unwrap();
        };
        join(listed(&engine, 10), resume).await;
        listed(&engine, 10).await;
        assert_eq!(logins(&server), all_logins);
    }
}

#[tokio::test]
#[ignore = "long: seconds of full load"]
async fn a_client_keeps_working_at_a_connection_limit() {
    let server = Server::builder().option("fsync", "off").option("log_connections", "on").start().unwrap();
    let limited = open(&format!("{}?max_connections=1", server.url())).await;
    server.sql(&format!("CREATE USER clerk CONNECTION LIMIT 1; {}", grants("clerk").concat())).unwrap();
    let ((), warnings) = warnings::examine(async {
        let clerk = open(&format!("{}?application_name=clerk", server.url_of("clerk"))).await;
        let refused_twice = until("it is refused twice", async || server.log().matches(REFUSED).count() >= 2);
        load_until(&limited, "limited", load_until(&clerk, "clerk", refused_twice)).await;
    })
    .await;
    assert_eq!(warnings.iter().filter(|found| found.to_string().contains("connection limit")).count(), 1);
    assert_eq!(logins(&server), 1);
}
