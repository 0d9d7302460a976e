//! Failures of servers and connections: lost scripts and data, cut connections, and killed, paused or unreachable
//! servers.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::claim::Manner;
use leasehold_core::{Claim, Client, ErrorKind, IfFree, Outcome, Query, Standing};
use leasehold_testkit::proxy::{Proxy, Way};
use leasehold_testkit::redis::Redis as Server;

use crate::support::*;

/// A URL whose requests time out soon.
fn with_short_timeout(url: &str) -> String {
    format!("{url}?timeout=300ms")
}

/// Waits until the queue of the lock `r` has `count` claims.
async fn until_queued(engine: &leasehold_redis::Redis, count: usize) {
    until("all stand in the queue", async || {
        let page = engine.inspect_all().await;
        page.queues.first().is_some_and(|queue| queue.claims.len() == count)
    })
    .await;
}

trait InspectAll: leasehold_core::Engine {
    fn inspect_all(&self) -> impl Future<Output = leasehold_core::Page> {
        let page = self.inspect(Query { limit: 10, ..Query::default() }, None);
        async { page.await.unwrap() }
    }
}

impl InspectAll for leasehold_redis::Redis {}

#[tokio::test]
async fn scripts_are_resent_after_script_flush() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let forget = || {
        server.ask("SCRIPT FLUSH");
        server.ask("CONFIG RESETSTAT");
    };
    let mut last = 0;
    for id in 0..20 {
        forget();
        let held = token(&engine.join_one(claim("r", 2 * id)).await).get();
        assert!(held > last);
        forget();
        assert_eq!(ahead(&engine.join_one(share("r", 2 * id + 1, (1, 1))).await), 1);
        forget();
        assert_eq!(token(&engine.look(&key("r", 2 * id)).await).get(), held);
        forget();
        assert_eq!(engine.names("", 10).await, ["r"]);
        forget();
        engine.release(&key("r", 2 * id)).await;
        forget();
        last = token(&engine.look(&key("r", 2 * id + 1)).await).get();
        forget();
        engine.try_leave(&key("r", 2 * id + 1), Manner::Evict).await.unwrap();
    }
    // Many concurrent joins, each of which finds the script missing.
    forget();
    let claims: Vec<Claim> = (1..=200).map(|id| claim(&format!("s{id}"), id)).collect();
    let standings = leasehold_core::Engine::join(&engine, &claims).await;
    assert!(standings.iter().all(|standing| matches!(standing, Ok(Standing::Held { .. }))));
}

#[tokio::test]
async fn holders_and_waiters_survive_a_cut_connection() {
    let server = Server::start().unwrap();
    let (ours, theirs) = (client(&server.url(), LONG).await, client(&server.url(), LONG).await);
    let observer = open(&server.url()).await;
    let (holds, waits) = (ours.mutex("r").unwrap(), theirs.mutex("r").unwrap());
    let mut guard = holds.lock().await.unwrap();
    for _ in 0..3 {
        let waiter = waits.clone();
        let waiting = tokio::spawn(async move { waiter.lock().await.unwrap() });
        until_queued(&observer, 2).await;
        for kind in ["normal", "pubsub"] {
            server.ask(&format!("CLIENT KILL TYPE {kind} SKIPME yes"));
        }
        // A waiter that misses its notification while it is disconnected polls after it has reconnected.
        assert!(guard.is_valid());
        // The holder's connection may be cut too. The release is then retried until the server confirms it.
        drop(guard);
        let next = within("the waiter is woken", waiting).await.unwrap();
        assert_eq!(server.get("lock:r"), Some(next.id().to_string()));
        next.release().await.unwrap();
        guard = within("it works on", holds.lock()).await.unwrap();
    }
    guard.release().await.unwrap();
    assert_eq!(server.keys(), [""; 0]);
}

#[tokio::test]
async fn a_disconnected_waiter_learns_of_its_grant_after_reconnecting() {
    let server = Server::start().unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    let (ours, theirs) =
        (client(&server.url(), LONG).await, client(&format!("redis://{}", proxy.addr()), LONG).await);
    let observer = open(&server.url()).await;
    let guard = ours.mutex("r").unwrap().lock().await.unwrap();
    let lock = theirs.mutex("r").unwrap();
    let waiting = tokio::spawn(async move { lock.lock().await.unwrap() });
    until_queued(&observer, 2).await;
    proxy.refuse().unwrap();
    proxy.reset();
    guard.release().await.unwrap();
    assert!(observer.inspect_all().await.queues[0].claims[0].token.is_some());
    proxy.heal().unwrap();
    let next = within("the waiter is woken", waiting).await.unwrap();
    assert_eq!(server.get("lock:r"), Some(next.id().to_string()));
    next.release().await.unwrap();
}

#[tokio::test]
async fn a_lock_survives_the_crash_of_a_durable_server() {
    let server = Server::builder().durable().start().unwrap();
    let (ours, theirs) = (client(&server.url(), 20 * SECOND).await, client(&server.url(), LONG).await);
    let guard = ours.mutex("r").unwrap().lock().await.unwrap();
    let reader = ours.rwlock("s").unwrap().read().await.unwrap();
    server.kill().unwrap();
    let deadline = guard.deadline();
    server.restart().unwrap();
    within("it is renewed", guard.renewed(deadline)).await;
    assert!(guard.is_valid());
    let (mutex, rwlock) = (theirs.mutex("r").unwrap(), theirs.rwlock("s").unwrap());
    assert!(mutex.try_lock().await.if_free().unwrap().is_none());
    assert!(rwlock.try_write().await.if_free().unwrap().is_none());
    let last = guard.token();
    guard.release().await.unwrap();
    assert!(mutex.lock().await.unwrap().token() > last);
    reader.release().await.unwrap();
    rwlock.write().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn requests_to_a_paused_server_have_unknown_outcomes_and_leak_nothing() {
    let server = Server::start().unwrap();
    let engine = open(&with_short_timeout(&server.url())).await;
    token(&engine.join_one(claim("held", 1)).await);
    server.pause().unwrap();
    let (held, other) = (key("held", 1), key("other", 3));
    let (join, refresh, leave) = tokio::join!(
        engine.try_join(Claim { ttl: LONG, ..claim("r", 2) }),
        engine.try_refresh(&held, LONG),
        engine.try_leave(&other, Manner::Release),
    );
    let errors = [join.unwrap_err(), refresh.unwrap_err(), leave.unwrap_err()];
    for error in &errors {
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown), "{error:?}");
    }
    insta::assert_snapshot!(errors[0].to_string().replace(&server.addr().to_string(), "SERVER"));
    server.resume().unwrap();
    // The server may have received the join. A leave must be enough to remove it, even over a new connection.
    let mut left = Ok(());
    until("it is connected again", async || {
        left = engine.try_leave(&key("r", 2), Manner::Release).await;
        left.is_ok()
    })
    .await;
    until("the late join is there no more", async || {
        engine.try_leave(&key("r", 2), Manner::Release).await.unwrap();
        server.get("lock:r").is_none()
    })
    .await;
    token(&engine.join_one(claim("r", 4)).await);
    token(&engine.look(&key("held", 1)).await);
}

#[tokio::test]
async fn a_client_whose_server_was_paused_leaves_nothing_behind() {
    let server = Server::start().unwrap();
    let ours = Client::builder(open(&with_short_timeout(&server.url())).await).ttl(LONG).spawn().unwrap();
    let lock = ours.mutex("r").unwrap();
    let dropped = lock.lock().await.unwrap();
    server.pause().unwrap();
    // While the server does not answer, a guard is dropped, one wait times out, and another is cancelled.
    drop(dropped);
    let given_up = ours.mutex("s").unwrap().lock_within(SECOND).await.if_free();
    assert!(!matches!(given_up, Ok(Some(_))));
    let cancelled = tokio::spawn({
        let lock = ours.mutex("t").unwrap();
        async move { lock.lock().await.map(drop) }
    });
    tokio::task::yield_now().await;
    cancelled.abort();
    server.resume().unwrap();
    let theirs = client(&server.url(), LONG).await;
    for name in ["r", "s", "t"] {
        let guard = within("it is free", theirs.mutex(name).unwrap().lock()).await.unwrap();
        guard.release().await.unwrap();
    }
    until("nothing is left", async || server.keys().is_empty()).await;
}

#[tokio::test]
async fn a_black_holed_connection_is_replaced() {
    let server = Server::start().unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    let engine = open(&with_short_timeout(&format!("redis://{}", proxy.addr()))).await;
    let held = token(&engine.join_one(claim("r", 1)).await);
    proxy.black_hole();
    let error = engine.try_refresh(&key("r", 1), LONG).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown), "{error:?}");
    // From here on there is no connection, and nothing is sent.
    let error = engine.try_join(claim("s", 2)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    let before = server.ask("CLIENT LIST TYPE pubsub").text().to_owned();
    proxy.heal().unwrap();
    until("there is another connection", async || engine.try_refresh(&key("r", 1), LONG).await.is_ok()).await;
    assert_eq!(token(&engine.look(&key("r", 1)).await), held);
    assert_ne!(server.ask("CLIENT LIST TYPE pubsub").text(), before);
}

/// If the delayed join ran after its leave, it would take the lock for a claim that no client holds.
#[tokio::test]
async fn a_request_delayed_on_a_lost_connection_never_runs() {
    let server = Server::start().unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    let engine = open(&with_short_timeout(&format!("redis://{}", proxy.addr()))).await;
    let ours = || server.ask("CLIENT LIST TYPE pubsub").text().to_owned();
    let first = ours().split(' ').next().unwrap().to_owned();
    proxy.spare_new();
    proxy.hold_way(Way::ToServer);
    let error = engine.try_join(claim("r", 1)).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error:?}");
    until("it is left", async || engine.try_leave(&key("r", 1), Manner::Release).await.is_ok()).await;
    let now = ours();
    assert!(now.starts_with("id=") && !now.contains(&format!("{first} ")), "{now}");
    proxy.heal().unwrap();
    token(&open(&server.url()).await.join_one(claim("r", 2)).await);
}

#[tokio::test]
async fn a_partitioned_client_loses_its_lock_in_time_and_recovers() {
    let server = Server::start().unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    let engine = open(&with_short_timeout(&format!("redis://{}", proxy.addr()))).await;
    let ours = Client::builder_dyn(Arc::new(engine)).ttl(2 * SECOND).spawn().unwrap();
    let theirs = client(&server.url(), LONG).await;
    let lock = ours.mutex("r").unwrap();
    let guard = lock.lock().await.unwrap();
    let first = guard.token();
    proxy.black_hole();
    // The server grants the lock to the other client only after the first holder's lease has ended by that holder's own
    // clock.
    let other = within("the other gets it", theirs.mutex("r").unwrap().lock()).await.unwrap();
    assert!(!guard.is_valid() && other.token() > first);
    within("the loss is told", guard.lost()).await;
    proxy.heal().unwrap();
    other.release().await.unwrap();
    let again = within("it works again", async {
        loop {
            if let Ok(guard) = lock.lock().await {
                break guard;
            }
        }
    })
    .await;
    assert!(again.token() > first);
}

#[tokio::test]
async fn exclusion_holds_under_network_delays() {
    let server = Server::start().unwrap();
    let proxy = Proxy::before(server.addr(), 7).unwrap();
    proxy.delay(Duration::from_millis(5), Duration::from_millis(10));
    let clients =
        [client(&format!("redis://{}", proxy.addr()), LONG).await, client(&server.url(), LONG).await];
    let inside = Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let tasks: Vec<_> = (0..8)
        .map(|task| {
            let (lock, inside) = (clients[task % 2].mutex("r").unwrap(), Arc::clone(&inside));
            tokio::spawn(async move {
                for _ in 0..5 {
                    let guard = lock.lock().await.unwrap();
                    assert_eq!(inside.fetch_add(1, std::sync::atomic::Ordering::SeqCst), 0);
                    tokio::task::yield_now().await;
                    inside.fetch_sub(1, std::sync::atomic::Ordering::SeqCst);
                    guard.release().await.unwrap();
                }
            })
        })
        .collect();
    for task in tasks {
        within("all get their turns", task).await.unwrap();
    }
    assert_eq!(server.keys(), [""; 0]);
}
