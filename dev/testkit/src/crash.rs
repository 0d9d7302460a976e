//! A server that is killed while locks are held and waited for.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use leasehold_core::claim::Manner;
use leasehold_core::{Claim, Client, Engine, Guard, Standing, Token};
use leasehold_fence::Memory as Fence;
use tokio::sync::Notify;

use crate::events::{ask, until, within};
use crate::proxy::Proxy;
use crate::requests::{One, ahead, claim, key, token};
use crate::server::Server;

const LOCKS: u128 = 200;
/// Joins in flight. No client limits them here, and all at once would queue in an emulator until they time out.
const BATCH: usize = 8;
/// So many have been released when it dies.
const RELEASED: usize = 50;

/// No test takes longer.
const TTL: Duration = Duration::from_secs(3600);

/// Kills a server, starts it again, and sees that nobody was given a lock of which somebody else was told that he holds it;
/// `open` makes a new engine on the server. Returns the highest token that was given out before.
///
/// # Panics
/// If there are two holders, or one has lost what it held.
pub async fn holds_survive<E: Engine>(server: &Server, open: impl AsyncFn() -> E) -> Token {
    let (one, two) = (open().await, open().await);
    let claims = |of: u128| -> Vec<Claim> {
        (0..LOCKS).map(|n| Claim { ttl: TTL, ..claim(&format!("lock {n}"), of * 1000 + n) }).collect()
    };
    let (holders, waiters, newcomers) = (claims(1), claims(2), claims(3));
    let mut held = Vec::new();
    for batch in holders.chunks(BATCH) {
        held.extend(one.join(batch).await.into_iter().map(|answer| token(&answer.unwrap())));
    }
    for batch in waiters.chunks(BATCH) {
        for answer in two.join(batch).await {
            assert_eq!(ahead(&answer.unwrap()), 1);
        }
    }
    // It dies amid releases.
    let amid = Notify::new();
    let releasing = async {
        for (n, claim) in holders.iter().enumerate() {
            if n == RELEASED {
                amid.notify_one();
            }
            if one.try_leave(&claim.key(), Manner::Release).await.is_err() {
                return n + 1;
            }
        }
        holders.len()
    };
    let killing = async {
        amid.notified().await;
        server.kill().unwrap();
    };
    let (left, ()) = tokio::join!(releasing, killing);
    server.restart().unwrap();

    let newcomer = open().await;
    for (n, held) in held.iter().enumerate() {
        let third = ask(async || newcomer.try_join(newcomers[n].clone()).await).await;
        let second = ask(async || two.try_refresh(&waiters[n].key(), TTL).await).await;
        // Whoever has begun to leave does not ask any more, whatever the server has kept of that.
        if n < left {
            let next = [&second, &third].into_iter().filter(|one| matches!(one, Standing::Held { .. }));
            let tokens: Vec<Token> = next.map(token).collect();
            assert!(
                tokens.len() <= 1 && tokens.iter().all(|next| next > held),
                "lock {n}: {second:?}, {third:?}"
            );
        } else {
            let first = ask(async || one.try_refresh(&holders[n].key(), TTL).await).await;
            assert_eq!(token(&first), *held, "lock {n}: who was told that it holds still does");
            // While the server was down the time of a waiter may have passed.
            assert!(
                !matches!(second, Standing::Held { .. }) && ahead(&third) >= 1,
                "lock {n}: {second:?}, {third:?}"
            );
        }
    }
    held.into_iter().max().expect("there are locks")
}

/// A script that deletes all keys of a Redis server. Unlike a flush, it raises no alarm, at which a holder would renew.
pub const DELETE_ALL: &str = "for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('DEL', key) end";

/// Has a hold lost: `lose` puts another server in the place of the one that knew of it. Sees that two hold then, which is what breaks
/// exclusion, and that a fence refuses the first, which is what tokens are for. Neither client may ask by itself meanwhile.
///
/// # Panics
/// If the second does not come to hold, or has a lower token.
pub async fn a_lost_hold_is_fenced(first: &Client, second: &Client, lose: impl FnOnce()) {
    let forgotten = first.mutex("m").unwrap().lock().await.unwrap();
    lose();
    let mutex = second.mutex("m").unwrap();
    let held = ask(async || mutex.lock().await).await;
    assert!(forgotten.is_valid() && held.is_valid());
    assert!(held.token() > forgotten.token(), "{} after {}", held.token(), forgotten.token());
    let fence = Fence::new();
    drop(fence.enter(&forgotten).await.unwrap());
    drop(fence.enter(&held).await.unwrap());
    assert_eq!(fence.enter(&forgotten).await.unwrap_err().seen, held.token().get());
    // The first learns of it when it asks next.
    let its = key("m", forgotten.id().0);
    assert_eq!(ask(async || first.engine().try_refresh(&its, TTL).await).await, Standing::Gone);
}

/// Has all data of a server lost whose tokens start over with it. Sees that two hold then, that a fence which has seen the first refuses
/// the second, whose token is lower. `client` makes a new client of the server at this address.
///
/// # Panics
/// If the second does not come to hold, or has a higher token.
pub async fn a_wiped_server_begins_anew(
    at: SocketAddr,
    client: impl AsyncFn(SocketAddr) -> Client,
    wipe: impl FnOnce(),
) {
    // The first must not hear of it.
    let proxy = Proxy::before(at, 1).unwrap();
    let first = client(proxy.addr()).await;
    let mutex = first.mutex("m").unwrap();
    // The second has not seen so many.
    for _ in 0..RELEASED {
        mutex.lock().await.unwrap().release().await.unwrap();
    }
    let forgotten = mutex.lock().await.unwrap();
    let fence = Fence::new();
    drop(fence.enter(&forgotten).await.unwrap());
    proxy.black_hole();
    wipe();
    let second = client(at).await;
    let held = second.mutex("m").unwrap().lock().await.unwrap();
    assert!(forgotten.is_valid() && held.is_valid());
    assert!(held.token() < forgotten.token(), "{} after {}", held.token(), forgotten.token());
    assert_eq!(fence.enter(&held).await.unwrap_err().seen, forgotten.token().get());
}

/// A holder and a waiter both survive a failover to a replica that has their claims. `replica` runs a query there, and
/// `fail_over` kills the primary and promotes the replica. Returns the first holder's token and the waiter's guard.
pub async fn failover_keeps_holder_and_waiter(
    locks: &Client,
    replica: impl Fn(&str) -> io::Result<String>,
    fail_over: impl FnOnce(),
) -> (Token, Guard) {
    let guard = locks.mutex("m").unwrap().lock().await.unwrap();
    let mutex = locks.mutex("m").unwrap();
    let waits = tokio::spawn(async move { mutex.lock().await });
    // This stands in for synchronous replication. The query fails until the replica has the tables.
    let claims = || replica("SELECT COUNT(*) FROM leasehold_claim");
    until("the replica has both claims", async || claims().is_ok_and(|count| count == "2")).await;
    fail_over();
    assert!(guard.is_valid());
    let held = guard.token();
    // The release may report a lost connection. The client retries it in the background.
    within("there is a new primary", guard.release()).await.ok();
    let next = within("the waiter gets the lock", waits).await.unwrap().unwrap();
    assert!(next.token() > held, "{} after {held}", next.token());
    (held, next)
}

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
