//! The numbers of requests and wake-ups stay small with many holders and waiters.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::StreamExt;
use leasehold_core::{Engine, Hint};
use leasehold_testkit::consul::Consul as Server;
use leasehold_testkit::proxy::{Proxy, Way};
use leasehold_testkit::wakeups::{cost_does_not_grow, heartbeats_do_not_grow, no_herd, nobody_oversleeps};

use crate::support::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_release_wakes_one_waiter_and_no_waiter_is_missed() {
    let server = Server::start().unwrap();
    let url = format!("{}?timeout=2m", server.url());
    let engines = [open(&url).await, open(&url).await, open(&url).await];
    no_herd(&engines, LONG).await;
    nobody_oversleeps(&engines, LONG).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: over 10 s"]
async fn heartbeats_do_not_grow_with_held_locks() {
    let server = Server::builder().log_requests().start().unwrap();
    let beats = || server.requests("PUT", "/v1/session/renew/");
    heartbeats_do_not_grow(async || open(&server.url()).await, SHORT, beats, async || ()).await;
}

#[tokio::test]
async fn concurrent_joins_are_batched_and_keep_their_order() {
    let server = Server::builder().log_requests().start().unwrap();
    let (one, other) = (open_without_timers(&server.url()).await, open_without_timers(&server.url()).await);
    token(&one.join_one(&claim("m", 1000)).await);
    // The other client does not know yet that the lock is taken.
    let before = server.requests("PUT", "/v1/txn");
    let claims: Vec<_> = (1..=100).map(|nth| claim("m", nth)).collect();
    let standings = futures_util::future::join_all(claims.iter().map(|claim| other.join_one(claim))).await;
    let sent = server.requests("PUT", "/v1/txn") - before;
    assert_eq!(standings.iter().map(ahead).collect::<Vec<_>>(), (1..=100).collect::<Vec<_>>());
    assert!(sent <= 20, "{sent} requests for a hundred");
}

#[tokio::test]
async fn of_two_hundred_waiters_a_release_wakes_one() {
    let server = Server::builder().log_requests().start().unwrap();
    // A waiter that is woken rereads the queue, so the number of transactions shows the number of wake-ups.
    let transactions = || server.requests("PUT", "/v1/txn");
    let holder = claim("m", 1000);
    let one = open_without_timers(&server.url()).await;
    token(&one.join_one(&holder).await);
    let (mut engines, mut claims) = (Vec::new(), Vec::new());
    for nth in 0..4 {
        let engine = open_without_timers(&server.url()).await;
        let own: Vec<_> = (0..50).map(|at| claim("m", 1 + nth * 50 + at)).collect();
        for standing in engine.join_all(&own).await {
            assert!(ahead(&standing) >= 1);
        }
        engines.push(engine);
        claims.push(own);
    }
    let woken = Arc::new(AtomicUsize::new(0));
    let (sender, mut notified) = tokio::sync::watch::channel(0);
    let waiting: Vec<_> = engines
        .iter()
        .zip(&claims)
        .flat_map(|(engine, own)| own.iter().map(|claim| engine.watch(&claim.key())))
        .map(|mut hints| {
            let (woken, sender) = (Arc::clone(&woken), sender.clone());
            tokio::spawn(async move {
                hints.next().await;
                woken.fetch_add(1, Ordering::Relaxed);
                sender.send_modify(|count| *count += 1);
            })
        })
        .collect();
    tokio::task::yield_now().await;
    let before = transactions();
    one.release(&holder).await;
    within("the next one is told", notified.wait_for(|count| *count > 0)).await.unwrap();
    // Any other request in flight reaches the server before these return.
    for engine in &engines {
        assert_eq!(claim_count(engine, "m").await, 200);
    }
    assert_eq!(woken.load(Ordering::Relaxed), 1, "waiters that were notified");
    // The expected requests are the release, one waiter's read, and four calls of `inspect`.
    let transactions = transactions() - before;
    assert!(transactions <= 12, "{transactions} requests");
    waiting.iter().for_each(tokio::task::JoinHandle::abort);
}

/// One transaction admits at most 12 waiters, so admitting these 30 readers takes several transactions.
#[tokio::test]
async fn a_writers_release_admits_readers_of_many_sessions() {
    let server = Server::builder().log_requests().start().unwrap();
    let (writer, readers) = (share("m", 1000, (9000, 9000)), 2..32);
    let one = open_without_timers(&server.url()).await;
    token(&one.join_one(&writer).await);
    let mut waiting = Vec::new();
    for id in readers {
        let engine = open_without_timers(&server.url()).await;
        let reader = share("m", id, (1, 9000));
        ahead(&engine.join_one(&reader).await);
        waiting.push((engine, reader));
    }
    let notified: Vec<_> = waiting
        .into_iter()
        .map(|(engine, reader)| tokio::spawn(async move { engine.hint(&reader).await }))
        .collect();
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    one.release(&writer).await;
    for hint in notified {
        assert!(matches!(hint.await.unwrap(), Hint::Held(_)));
    }
}

#[tokio::test]
async fn reacquiring_a_dead_sessions_lock_keys_takes_few_requests() {
    let server = Server::builder().log_requests().start().unwrap();
    let url = format!("{}?lock_delay=5s", server.url());
    let (one, other) = (open(&url).await, open(&url).await);
    let names: Vec<_> = (0..100).map(|nth| format!("r{nth}")).collect();
    for (first, engine) in [(1, &one), (101, &other)] {
        let shares: Vec<_> = (first..).zip(&names).map(|(id, name)| share(name, id, (1, 9))).collect();
        assert!(engine.join_all(&shares).await.iter().all(|standing| token(standing).get() > 0));
    }
    let lost = lock_session(&server, "r0").unwrap();
    server.api("PUT", &format!("/v1/session/destroy/{lost}"), "").unwrap().ok().unwrap();
    let before = server.requests("PUT", "/v1/txn");
    until("somebody has each", async || names.iter().all(|name| lock_session(&server, name).is_some())).await;
    let sent = server.requests("PUT", "/v1/txn") - before;
    // Two requests for each key once the lock-delay is over, and few before that.
    assert!(sent <= 400, "{sent} requests for a hundred keys");
}

#[tokio::test]
async fn handoff_and_refresh_costs_do_not_grow_with_the_queue() {
    let server = Server::start().unwrap();
    let proxy = Proxy::before(server.addr(), 0).unwrap();
    let url = format!("consul://{}", proxy.addr());
    // A refresh reads all keys of two sessions. Use ten engines, so that each session has fewer claims than a client
    // keeps queued at once.
    let engines = futures_util::future::join_all((0..10).map(|_| open_without_timers(&url))).await;
    cost_does_not_grow(&engines, &proxy, LONG).await;
}

#[tokio::test]
async fn joins_beyond_a_full_batch_are_sent_in_parallel() {
    let server = Server::start().unwrap();
    let proxy = Proxy::before(server.addr(), 0).unwrap();
    let engine = open_without_timers(&format!("consul://{}", proxy.addr())).await;
    token(&engine.join_one(&claim("opens-the-session", 100)).await);
    proxy.spare_new();
    proxy.hold_way(Way::ToClient);
    let claims: Vec<_> = (1..=90).map(|id| claim(&format!("m{id}"), id)).collect();
    let heal = async {
        let applied = || claims.iter().filter_map(|claim| lock_session(&server, claim.name.as_str())).count();
        until("more than one batch is applied", async || applied() > 15).await;
        proxy.heal().unwrap();
    };
    let (standings, ()) = tokio::join!(engine.join_all(&claims), heal);
    assert!(standings.iter().all(|standing| token(standing).get() > 0));
}
