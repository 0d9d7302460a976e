//! What happens to advisory locks when their session ends or their server fails.

use std::process::Command;
use std::time::Duration;

use futures_util::StreamExt;
use leasehold_core::engine::Query;
use leasehold_core::kit::session_lock::KEPT;
use leasehold_core::{Engine, Standing, Token};
use leasehold_testkit::crash::terminated_session_loses_its_holds;
use leasehold_testkit::postgres::Postgres as Server;
use leasehold_testkit::proxy::Proxy;

use super::*;
use crate::support::{SECOND, ahead, ask, claim, key, token, until, within};

const HOUR: f64 = 3600.0;
const END_ALL: &str = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
                       WHERE application_name = 'leasehold' AND pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory')";

#[tokio::test]
async fn terminating_a_session_notifies_its_holders_at_once() {
    let server = Server::start().unwrap();
    let locks = client(&url(&server)).await;
    let guards = [
        locks.mutex("a").unwrap().lock().await.unwrap(),
        locks.mutex("b").unwrap().lock().await.unwrap(),
        locks.rwlock("c").unwrap().read().await.unwrap(),
    ];
    assert_eq!(server.sql(END_ALL).unwrap(), "1");
    terminated_session_loses_its_holds(&locks, &guards).await;
    for guard in guards {
        let error = guard.release().await.unwrap_err().to_string();
        assert!(error.contains("administrator command"), "{error}");
    }
}

/// While a session waits for a lock, neither side sends anything. Only TCP keepalive probes can then detect a dead peer.
#[tokio::test]
async fn both_ends_of_an_idle_connection_send_keepalives() {
    let server = Server::start().unwrap();
    let engine = open(&url(&server)).await;
    token(&engine.join_one(claim("m", 1)).await);
    let holder =
        "SELECT client_port FROM pg_stat_activity JOIN pg_locks USING (pid) WHERE locktype = 'advisory'";
    let port: u16 = server.sql(holder).unwrap().parse().unwrap();
    for ends in [(port, server.port()), (server.port(), port)] {
        until("it would look within the time that a session is kept", async || {
            next_keepalive(ends).is_some_and(|time| time <= KEPT)
        })
        .await;
    }
}

/// The time until the kernel sends its next keepalive probe on the idle connection with these local and remote ports.
fn next_keepalive((own, other): (u16, u16)) -> Option<Duration> {
    const KEEPALIVE: &str = "02";
    let connections = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let ends_with = |address: &str, port: u16| address.ends_with(&format!(":{port:04X}"));
    connections.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (timer, hundredths) = fields[5].split_once(':')?;
        (ends_with(fields[1], own) && ends_with(fields[2], other) && timer == KEEPALIVE)
            .then(|| Duration::from_millis(10 * u64::from_str_radix(hundredths, 16).unwrap()))
    })
}

/// A proxy may keep a dead connection open forever.
#[tokio::test]
async fn a_waiter_behind_an_unresponsive_holder_acquires_after_reconnecting() {
    let server = Server::start().unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    // New connections go directly to the server, once the proxy refuses them.
    let both =
        url(&server).replace(&server.addr().to_string(), &format!("{},{}", proxy.addr(), server.addr()));
    let mark = if both.contains('?') { '&' } else { '?' };
    let locks =
        Client::builder(open(&format!("{both}{mark}timeout=1s")).await).ttl(2 * SECOND).spawn().unwrap();
    let held = locks.mutex("m").unwrap().lock().await.unwrap();
    let mutex = locks.mutex("m").unwrap();
    let next = tokio::spawn(async move { mutex.lock().await.unwrap() });
    proxy.black_hole();
    proxy.refuse().unwrap();
    let next = within("it is had by another link", next).await.unwrap();
    assert!(!held.is_valid() && next.token() > held.token());
}

/// The server grants the key to a session whose backend has not yet processed the cancellation of its wait.
#[tokio::test]
async fn a_wait_cancelled_during_its_grant_keeps_no_lock() {
    let server = Server::start().unwrap();
    let other = client(&url(&server)).await;
    let held = other.mutex("m").unwrap().lock().await.unwrap();
    let locks = Client::builder(open(&url(&server)).await).ttl(3600 * SECOND).spawn().unwrap();
    let mutex = locks.mutex("m").unwrap();
    let waits = tokio::spawn(async move { mutex.lock().await.map(drop) });
    let waiting = "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND NOT granted";
    let pid = within("it waits", async {
        loop {
            match server.sql(waiting).unwrap().trim() {
                "" => tokio::task::yield_now().await,
                pid => break pid.to_owned(),
            }
        }
    })
    .await;
    let signal =
        |name: &str| assert!(Command::new("kill").args([name, pid.as_str()]).status().unwrap().success());
    signal("-STOP");
    waits.abort();
    let cancelled = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE '%pg_cancel_backend%' AND pid <> pg_backend_pid()";
    within("its end is asked for", async {
        while server.sql(cancelled).unwrap().trim() == "0" {
            tokio::task::yield_now().await;
        }
    })
    .await;
    held.release().await.unwrap();
    signal("-CONT");
    drop(within("it is free", other.mutex("m").unwrap().lock()).await.unwrap());
}

/// A waiting session cannot answer a heartbeat.
#[tokio::test]
async fn a_waiter_on_an_unresponsive_connection_acquires_after_reconnecting() {
    let server = Server::start().unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    let other = client(&url(&server)).await;
    let held = other.mutex("m").unwrap().lock().await.unwrap();
    let both =
        url(&server).replace(&server.addr().to_string(), &format!("{},{}", proxy.addr(), server.addr()));
    let mark = if both.contains('?') { '&' } else { '?' };
    let locks =
        Client::builder(open(&format!("{both}{mark}timeout=1s")).await).ttl(2 * SECOND).spawn().unwrap();
    let mutex = locks.mutex("m").unwrap();
    let next = tokio::spawn(async move { mutex.lock().await.unwrap() });
    until_query(&server, "SELECT count(*) FROM pg_locks WHERE NOT granted", "1").await;
    proxy.black_hole();
    proxy.refuse().unwrap();
    held.release().await.unwrap();
    drop(within("it is had by another link", next).await.unwrap());
}

/// A spare connection that the engine has kept must not be reused after the server has restarted.
#[tokio::test]
async fn a_lost_spare_connection_is_not_reused() {
    let server = Server::start().unwrap();
    let engine = open(&url(&server)).await;
    token(&engine.join_one(claim("m", 1)).await);
    let mut alarms = engine.alarms();
    server.restart().unwrap();
    within("the loss is heard of", alarms.next()).await;
    engine.inspect(Query { prefix: String::new(), after: None, limit: 10 }, None).await.unwrap();
}

#[tokio::test]
async fn a_server_crash_notifies_holders_and_tokens_keep_rising() {
    const LOCKS: u128 = 200;
    let server = Server::start().unwrap();
    let (engine, other) = (open(&url(&server)).await, open(&url(&server)).await);
    let name = |id: u128| format!("m{id}");
    let mut last = None;
    for id in 0..LOCKS {
        let token = Some(token(&engine.join_one(claim(&name(id), 1 + id)).await));
        assert!(token > last);
        last = token;
        ahead(&other.join_one(claim(&name(id), 1001 + id)).await);
    }
    server.kill().unwrap();
    // No advisory lock survives a restart, so every holder must learn of its loss before the server is back.
    for id in 0..LOCKS {
        within("the loss is heard of", async {
            let claim = key(&name(id), 1 + id);
            while ask(async || engine.try_refresh(&claim, 30 * SECOND).await).await != Standing::Gone {}
        })
        .await;
    }
    server.restart().unwrap();
    let newcomer = open(&url(&server)).await;
    for id in 0..LOCKS {
        // The earlier waiters have not been refreshed since the crash, so they are not ahead of the new client.
        let standing = ask(async || newcomer.try_join(claim(&name(id), 2001 + id)).await).await;
        assert!(Some(token(&standing)) > last, "{standing:?} after {last:?}");
    }
}

#[tokio::test]
async fn setting_the_clock_back_keeps_holds_and_token_order() {
    let server = Server::builder().fake_clock().start().unwrap();
    let (engine, other) = (open(&url(&server)).await, open(&url(&server)).await);
    let first = token(&engine.join_one(claim("m", 1)).await);
    server.shift_clock(-HOUR).unwrap();
    ahead(&other.join_one(claim("m", 2)).await);
    assert_eq!(token(&engine.look(&key("m", 1)).await), first);
    engine.release(&key("m", 1)).await;
    other.release(&key("m", 2)).await;
    let second = token(&ask(async || other.try_join(claim("m", 3)).await).await);
    assert!(second > first, "{second} after {first}");
    let later = open(&url(&server)).await;
    let third = token(&later.join_one(claim("n", 4)).await);
    assert!(third > second, "{third} after {second}");
}

/// If the clock jumps forward and the server checks the idle timeout before the session's next request, the session counts
/// as idle.
#[tokio::test]
async fn a_clock_jump_may_end_a_session_but_tokens_rise() {
    let server = Server::builder().fake_clock().start().unwrap();
    let locks = client(&url(&server)).await;
    let guard = locks.mutex("m").unwrap().lock().await.unwrap();
    let mut steps = 0.0;
    until("it is lost", async || {
        steps += 1.0;
        server.shift_clock(steps * HOUR).unwrap();
        !guard.is_valid()
    })
    .await;
    let next = within("it is had again", locks.mutex("m").unwrap().lock()).await.unwrap();
    assert!(next.token() > guard.token());
}

/// Returns the tokens before and after a failover to a standby that lacks the latest tokens, and whose clock is off by
/// `seconds`.
async fn tokens_around_a_failover(seconds: f64) -> (Token, Token) {
    let primary = Server::start().unwrap();
    let standby = Server::builder().fake_clock().start_standby_of(&primary).unwrap();
    standby.sql("ALTER SYSTEM SET primary_conninfo = ''").unwrap();
    standby.stop().unwrap();
    standby.shift_clock(seconds).unwrap();
    standby.restart().unwrap();
    let both = url(&primary).replace('@', &format!("@{},", standby.addr()));
    let mutex = client(&both).await.mutex("m").unwrap();
    let guard = mutex.lock().await.unwrap();
    primary.kill().unwrap();
    within("it is lost", guard.lost()).await;
    assert_eq!(standby.sql("SELECT pg_promote()").unwrap(), "t");
    (guard.token(), within("it is had at the new primary", mutex.lock()).await.unwrap().token())
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_failover_ends_a_hold_and_tokens_rise() {
    let (before, after) = tokens_around_a_failover(0.0).await;
    assert!(after > before, "{after} after {before}");
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_failover_to_a_slow_clock_lowers_tokens() {
    let (before, after) = tokens_around_a_failover(-HOUR).await;
    assert!(after < before, "{after} after {before}");
}
