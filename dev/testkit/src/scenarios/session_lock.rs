//! Engines whose locks belong to a database session: PostgreSQL's advisory locks and MySQL's `GET_LOCK`.
//!
//! `url` has the scheme of that engine, and no options.

use std::time::Duration;

use leasehold_core::{Claim, ClaimRef, Client, Engine, Guard, Outcome, Result, Standing};

use super::{Database, client};
use crate::events::{SECOND, ask, within};
use crate::proxy::Proxy;
use crate::requests::{One, ahead, claim, key, token};

/// All `guards` are lost after their session has been terminated, and `locks` continues on a new session with higher tokens.
/// The first guard must be for a mutex.
pub async fn terminated_session_loses_its_holds(locks: &Client, guards: &[Guard]) {
    for guard in guards {
        let deadline = guard.deadline();
        within("the guard is lost", guard.lost()).await;
        assert!(!guard.is_valid() && guard.deadline() <= deadline);
    }
    let mutex = locks.mutex(guards[0].name().as_str()).unwrap();
    let next = within("the lock is acquired again", mutex.lock()).await.unwrap();
    assert!(guards.iter().all(|guard| next.token() > guard.token()));
}

/// A partitioned holder's lease ends before another client gets the lock.
pub async fn partitioned_holder_expires_first<E: Engine>(
    server: &impl Database,
    url: &str,
    open: impl AsyncFn(&str) -> Result<E>,
) {
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    let by_proxy = url.replace(&server.addr().to_string(), &proxy.addr().to_string());
    let locks = client(open(&by_proxy).await, 2 * SECOND);
    let guard = locks.mutex("m").unwrap().lock().await.unwrap();
    // The connection stays open, but no data passes.
    proxy.black_hole();
    let other = client(open(url).await, 30 * SECOND);
    let next = async { other.mutex("m").unwrap().lock().await.unwrap() };
    let next = within("the server releases the lock", next).await;
    assert!(!guard.is_valid(), "the first lease ended before the second began");
    within("the holder is notified", guard.lost()).await;
    assert!(next.token() > guard.token());
}

/// A join times out on a paused server. When the server resumes and grants it, the engine releases that lock and keeps its
/// others. `leave` gives up the claim while the server is still paused.
pub async fn late_grant_is_released<E: Engine>(
    server: &impl Database,
    url: &str,
    open: impl AsyncFn(&str) -> Result<E>,
    leave: impl AsyncFnOnce(&E, ClaimRef),
) {
    let engine = ask(async || open(&format!("{url}?timeout=300ms")).await).await;
    token(&ask(async || engine.try_join(claim("m", 1)).await).await);
    server.pause().unwrap();
    let error = engine.try_join(claim("n", 2)).await.unwrap_err();
    assert_eq!((error.is_transient(), error.outcome()), (true, Outcome::Unknown), "{error:?}");
    leave(&engine, key("n", 2)).await;
    server.resume().unwrap();
    // The old session keeps `m`, and releases `n` as soon as it gets it.
    let other = open(url).await.unwrap();
    within("`n` is free", async {
        let mut id = 10;
        while !matches!(other.join_one(claim("n", id)).await, Standing::Held { .. }) {
            other.release(&key("n", id)).await;
            id += 1;
        }
    })
    .await;
    ahead(&other.join_one(claim("m", 3)).await);
    token(&ask(async || engine.try_refresh(&key("m", 1), 30 * SECOND).await).await);
}

/// A claim that is not renewed expires although its session lives.
pub async fn unrenewed_claim_expires<E: Engine>(url: &str, open: impl AsyncFn(&str) -> Result<E>) {
    let engine = open(url).await.unwrap();
    let short = Duration::from_millis(1500);
    token(&engine.join_one(Claim { ttl: short, ..claim("m", 1) }).await);
    // Its own engine expires it and releases the lock.
    let other = open(url).await.unwrap();
    ahead(&other.join_one(claim("m", 2)).await);
    within("the lock is released", async {
        while !matches!(other.look(&key("m", 2)).await, Standing::Held { .. }) {}
    })
    .await;
    assert_eq!(engine.look(&key("m", 1)).await, Standing::Gone);
}

/// A cancelled wait also ends in the server. `waiting` returns once that many sessions wait for a lock there.
pub async fn cancelled_wait_ends_in_the_server<E: Engine>(
    url: &str,
    open: impl AsyncFn(&str) -> Result<E>,
    waiting: impl AsyncFn(&str),
) {
    let (one, two) = (client(open(url).await, 30 * SECOND), client(open(url).await, 30 * SECOND));
    let guard = one.mutex("m").unwrap().lock().await.unwrap();
    let mutex = two.mutex("m").unwrap();
    let waits = tokio::spawn(async move { mutex.lock().await.map(drop) });
    waiting("1").await;
    waits.abort();
    waiting("0").await;
    guard.release().await.unwrap();
    // `try_lock` could fail here, because the client may still be cancelling the first wait.
    drop(within("the lock is free", two.mutex("m").unwrap().lock()).await.unwrap());
}

/// Six waiters share two connections, and each gets its lock. `check_connections` runs while all six hold.
pub async fn waiters_share_connections<E: Engine>(
    url: &str,
    open: impl AsyncFn(&str) -> Result<E>,
    check_connections: impl FnOnce(),
) {
    let two = format!("{url}?waiters=2");
    let (one, two) = (client(open(url).await, 30 * SECOND), client(open(&two).await, 30 * SECOND));
    let name = |n: u32| format!("lock {n}");
    let mut guards = Vec::new();
    for n in 0..6 {
        guards.push(one.mutex(&name(n)).unwrap().lock().await.unwrap());
    }
    let waiters: Vec<_> = (0..6)
        .map(|n| {
            let mutex = two.mutex(&name(n)).unwrap();
            // Each task returns its guard, so no lock is released early.
            tokio::spawn(async move { mutex.lock().await })
        })
        .collect();
    for guard in guards {
        guard.release().await.unwrap();
    }
    let mut all = Vec::new();
    for waiter in waiters {
        all.push(within("each gets its lock", waiter).await.unwrap().unwrap());
    }
    check_connections();
    assert!(all.iter().all(|guard| guard.is_valid()));
}

/// The server keeps an idle session for as long as its longest claim needs, even if a shorter claim joins later.
pub async fn longest_claim_sets_the_session_timeout<E: Engine>(
    url: &str,
    open: impl AsyncFn(&str) -> Result<E>,
) {
    let (engine, passing) = (open(url).await.unwrap(), open(url).await.unwrap());
    let for_seconds = |name, id, seconds| Claim { ttl: seconds * SECOND, ..claim(name, id) };
    for standing in engine.join(&[for_seconds("long", 1, 60), for_seconds("short", 2, 2)]).await {
        token(&standing.unwrap());
    }
    // No claim is renewed. Waiting for this one to expire gives the server time to end idle sessions.
    token(&passing.join_one(for_seconds("passes", 3, 6)).await);
    let other = client(open(url).await, 30 * SECOND);
    drop(within("the 6 s claim expires", other.mutex("passes").unwrap().lock()).await.unwrap());
    assert!(other.mutex("long").unwrap().try_lock().await.unwrap().is_none(), "two clients hold the lock");
}

/// Local handoff between the tasks of one client does not starve another client.
pub async fn local_handoff_does_not_starve_others<E: Engine>(
    url: &str,
    open: impl AsyncFn(&str) -> Result<E>,
) {
    let (one, two) = (client(open(url).await, 30 * SECOND), client(open(url).await, 30 * SECOND));
    let mutex = one.mutex("m").unwrap();
    let tasks: Vec<_> = (0..4)
        .map(|_| {
            let mutex = mutex.clone();
            tokio::spawn(async move {
                loop {
                    mutex.lock().await.unwrap().release().await.unwrap();
                }
            })
        })
        .collect();
    for _ in 0..20 {
        let guard = within("the other client gets the lock", two.mutex("m").unwrap().lock()).await.unwrap();
        guard.release().await.unwrap();
    }
    tasks.iter().for_each(tokio::task::JoinHandle::abort);
}
