//! A client stays within Consul's default limits, and leaves most connections of its address to others.

use std::collections::HashSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use futures_util::future::{join, join_all};
use futures_util::{StreamExt, stream};
use leasehold_consul::Consul;
use leasehold_core::clock::BootClock;
use leasehold_core::kit::ordered::{Ordered, Store};
use leasehold_core::{Claim, Clock, Engine, ErrorKind, Meta, Outcome};
use leasehold_testkit::consul::Consul as Server;
use leasehold_testkit::wakeups::frozen_clock;

use crate::support::*;

/// How many of the 200 connections that Consul accepts from one address must remain available to other clients.
const SPARE: usize = 120;

fn url(server: &Server) -> String {
    format!("{}?timeout=2m", server.url())
}

/// Opens connections until the server refuses one, or there are `most`.
fn connect_up_to(server: &Server, most: usize) -> Vec<TcpStream> {
    let connect = |_| {
        let (mut stream, mut status) = (TcpStream::connect(server.addr()).unwrap(), [0; 12]);
        let sent = stream.write_all(b"GET /v1/status/leader HTTP/1.1\r\nHost: consul\r\n\r\n");
        let served = sent.and_then(|()| stream.read_exact(&mut status)).is_ok() && status.ends_with(b"200");
        served.then_some(stream)
    };
    (0..most).map_while(connect).collect()
}

fn assert_spare_connections(server: &Server) {
    assert_eq!(connect_up_to(server, SPARE).len(), SPARE, "connections that are left to others");
}

/// An engine whose claims never expire, but whose store has the timers that start watches and close connections.
async fn open_watching(server: &Server) -> Consul {
    Ordered::new(open(&url(server)).await.store().clone(), frozen_clock())
}

/// Waits for a claim's hint in the background.
fn watch(engine: &Consul, claim: &Claim) {
    let mut hints = engine.watch(&claim.key());
    tokio::spawn(async move { hints.next().await });
}

/// Waits until this many watches of sessions have begun. Each watch begins with a request that does not block.
async fn watches_begin(server: &Server, watches: usize) {
    until("the watches begin", async || server.requests("GET", "/v1/session/info/") >= watches).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_in_a_queue_keeps_two_connections() {
    let server = Server::builder().log_requests().start().unwrap();
    let mut engines = Vec::new();
    for id in 1..=38 {
        let (engine, claim) = (open_watching(&server).await, claim("m", id));
        engine.join_one(&claim).await;
        watch(&engine, &claim);
        engines.push(engine);
    }
    watches_begin(&server, 1).await;
    until("the others are closed", async || connect_up_to(&server, SPARE).len() == SPARE).await;
    // Count distinct sessions, because a watch repeats its query. If other waiters than the first watched too, each
    // would add the session of the waiter ahead of it.
    let log = server.log();
    let watched: HashSet<_> = log
        .split("url=/v1/session/info/")
        .skip(1)
        .filter_map(|rest| rest.split_once([' ', '?']))
        .map(|(id, _)| id)
        .collect();
    assert_eq!(watched.len(), 1, "only the first waiter watches: {watched:?}");
}

async fn renew_and_lock_at_the_connection_limit(rounds: u128) {
    let server = Server::start().unwrap();
    let engine = open(&url(&server)).await;
    // Use up all connections. The client keeps the one that it has, and gets none for the listener of its first
    // session.
    let others = connect_up_to(&server, 1000);
    assert!(others.len() < 200);
    let session = engine.store().open(LONG).await.unwrap().id;
    let work = async |round: u128, task: u128| {
        for turn in 0..5 {
            let claim = claim(&format!("m{task}"), 1 + round * 100 + task * 10 + turn);
            let (standing, beat) = join(engine.join_one(&claim), engine.store().beat(&session)).await;
            token(&standing);
            beat.unwrap();
            engine.release(&claim).await;
        }
    };
    for round in 0..rounds {
        within("all requests are answered", join_all((0..8).map(|task| work(round, task)))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_renews_and_locks_at_the_connection_limit() {
    renew_and_lock_at_the_connection_limit(1).await;
}

/// In a few of these rounds, the server closes a refused connection just as the client hands a request to it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 20,000 locks"]
async fn no_request_hangs_on_a_connection_that_closes() {
    renew_and_lock_at_the_connection_limit(500).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_300_locks_takes_few_connections_and_requests() {
    let server = Server::builder().log_requests().start().unwrap();
    let (active, standby) =
        (open_without_timers(&url(&server)).await, open_without_timers(&url(&server)).await);
    let claims = |first: u128| (0..300).map(|nth| claim(&format!("m{nth}"), first + nth)).collect::<Vec<_>>();
    active.join_all(&claims(1)).await;
    standby.join_all(&claims(1001)).await;
    let before = server.requests("PUT", "/v1/txn");
    standby.refresh_all(&claims(1001)).await;
    let sent = server.requests("PUT", "/v1/txn") - before;
    assert_spare_connections(&server);
    assert!(sent <= 150, "{sent} requests to poll 300 queues");
}

/// Each TTL needs its own session, and both the session's client and the waiters behind its claims want to watch it.
#[tokio::test(flavor = "multi_thread")]
async fn many_sessions_take_few_connections_and_all_are_notified() {
    let server = Server::builder().log_requests().start().unwrap();
    let (holder, waiter) = (client(&url(&server), LONG).await, open_watching(&server).await);
    let mut guards = Vec::new();
    for nth in 0..100 {
        let mutex = holder.mutex(&format!("m{nth}")).unwrap().ttl(LONG + Duration::from_secs(nth));
        guards.push(mutex.lock().await.unwrap());
    }
    let waits: Vec<_> = (0..100).map(|nth| claim(&format!("m{nth}"), 1 + nth)).collect();
    waiter.join_all(&waits).await;
    waits.iter().for_each(|claim| watch(&waiter, claim));
    watches_begin(&server, 2).await;
    until("all sessions listen", async || server.keys(".leasehold/").unwrap().len() > 100).await;
    assert_spare_connections(&server);
    let last = lock_session(&server, "m99").unwrap();
    server.api("PUT", &format!("/v1/session/destroy/{last}"), "").unwrap().ok().unwrap();
    within("the last session's holder is notified", guards[99].lost()).await;
}

/// Under high contention every client waits behind every other, and the clients of one host share one connection limit.
#[tokio::test(flavor = "multi_thread")]
async fn ten_clients_that_wait_behind_each_other_take_few_connections() {
    let server = Server::builder().log_requests().start().unwrap();
    let mut engines = Vec::new();
    for _ in 0..10 {
        engines.push(open_watching(&server).await);
    }
    for pair in (0..100).filter(|pair| pair / 10 != pair % 10) {
        let (holder, waiter, name) = (&engines[pair / 10], &engines[pair % 10], format!("m{pair}"));
        let waiting = claim(&name, 1000 + pair as u128);
        token(&holder.join_one(&claim(&name, pair as u128)).await);
        ahead(&waiter.join_one(&waiting).await);
        watch(waiter, &waiting);
    }
    watches_begin(&server, 20).await;
    assert_spare_connections(&server);
}

/// Consul counts a connection until its blocking query returns, even if the client has closed it.
#[tokio::test(flavor = "multi_thread")]
async fn handoffs_leave_no_blocking_queries_behind() {
    let server = Server::start().unwrap();
    let clients = [client(&url(&server), LONG).await, client(&url(&server), LONG).await];
    let observer = open(&url(&server)).await;
    let mut held = clients[1].mutex("m").unwrap().lock().await.unwrap();
    for client in clients.iter().cycle().take(120) {
        let mutex = client.mutex("m").unwrap();
        let next = tokio::spawn(async move { mutex.lock().await.unwrap() });
        until("the next one waits", async || claim_count(&observer, "m").await == 2).await;
        held.release().await.unwrap();
        held = within("the next one holds", next).await.unwrap();
    }
    assert_spare_connections(&server);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 3,000 waiters"]
async fn waiting_for_3000_locks_takes_few_connections() {
    let server = Server::start().unwrap();
    let (active, standby) = (client(&url(&server), LONG).await, client(&url(&server), LONG).await);
    let names = || (0..3000).map(|nth| format!("m{nth}"));
    let locks = stream::iter(names()).map(async |name| active.mutex(&name).unwrap().lock().await.unwrap());
    let guards: Vec<_> = locks.buffer_unordered(250).collect().await;
    let waiting = names().map(|name| standby.mutex(&name).unwrap());
    let waiting: Vec<_> = waiting.map(|mutex| tokio::spawn(async move { mutex.lock().await })).collect();
    let queued = || server.keys("m").unwrap().iter().filter(|key| key.contains("/.leasehold/")).count();
    within("all wait", async {
        while queued() < 3000 {
            // Listing 6,000 keys more often would keep the server busy.
            BootClock.sleep_until(BootClock.now() + SECOND).await;
        }
    })
    .await;
    assert_spare_connections(&server);
    assert!(guards.iter().all(|guard| guard.is_valid()));
    assert!(waiting.iter().all(|waiter| !waiter.is_finished()));
}

#[tokio::test]
async fn large_claims_fit_their_batches_or_are_refused_unsent() {
    let server = Server::start().unwrap();
    let engine = open(&url(&server)).await;
    let large = |id: u128, owner: usize| {
        // JSON takes six bytes for each of these characters.
        let meta = Meta { owner: "o".repeat(owner).into(), payload: Some("\u{1}".repeat(1024).into()) };
        Claim { meta, ..claim(&format!("{id}{}", "%".repeat(250)), id) }
    };
    let claims: Vec<_> = (1..=40).map(|id| large(id, 17_000)).collect();
    for standing in engine.join_all(&claims).await {
        token(&standing);
    }
    let error = engine.try_join(&large(99, 600_000)).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::InvalidInput, Outcome::NotApplied), "{error}");
    assert!(error.to_string().contains("shorter owner"), "{error}");
}
