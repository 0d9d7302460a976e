//! What happens to locks when their session ends or their server stops.

use leasehold_core::{Engine, ErrorKind, IfFree, Standing};
use leasehold_testkit::crash::terminated_session_loses_its_holds;
use leasehold_testkit::mariadb::MariaDb as Server;
use leasehold_testkit::proxy::Proxy;

use super::*;
use crate::support::{ahead, ask, claim, key, token, until};

/// Kills the session that holds this lock.
fn kill_holder(server: &Server, name: &str) {
    let holder = server.run(&format!("SELECT IS_USED_LOCK('{name}')")).unwrap();
    server.run(&format!("KILL {}", holder.trim())).unwrap();
}

#[tokio::test]
async fn holders_are_notified_when_their_session_is_killed() {
    let server = Server::start().unwrap();
    // No renewal is due for minutes.
    let locks = Client::builder(open(&url(&server)).await).ttl(600 * SECOND).spawn().unwrap();
    let long = locks.mutex("c").unwrap().ttl(3600 * SECOND);
    let guards = [
        locks.mutex("a").unwrap().lock().await.unwrap(),
        locks.mutex("b").unwrap().lock().await.unwrap(),
        long.lock().await.unwrap(),
    ];
    kill_holder(&server, "a");
    terminated_session_loses_its_holds(&locks, &guards).await;
}

#[tokio::test]
async fn a_lost_lock_says_why_its_session_ended() {
    let server = Server::start().unwrap();
    let engine = open(&url(&server)).await;
    let reason = async |id, end: &dyn Fn(&str)| {
        let name = format!("m{id}");
        token(&engine.join_one(claim(&name, id)).await);
        end(&name);
        // A longer TTL than before makes each renewal reach the server.
        let mut ttl = 3600 * SECOND;
        until("the claim is gone", async || {
            ttl += SECOND;
            matches!(engine.try_refresh(&key(&name, id), ttl).await, Ok(Standing::Gone))
        })
        .await;
        engine.gone_reason(&key(&name, id)).expect("there is a reason").to_string()
    };
    let killed = reason(1, &|name| kill_holder(&server, name)).await;
    assert!(killed.contains("`KILL`") || killed.contains("killed"), "{killed}");
    let demoted = reason(2, &|_| drop(server.run("SET GLOBAL read_only = ON").unwrap())).await;
    assert!(demoted.contains("`read_only` has changed"), "{demoted}");
    server.run("SET GLOBAL read_only = OFF").unwrap();
    let stopped = reason(3, &|_| assert!(server.stop().unwrap().success())).await;
    assert!(stopped.contains("shutdown"), "{stopped}");
}

#[tokio::test]
async fn releasing_on_a_killed_session_reports_the_loss() {
    let server = Server::start().unwrap();
    let guard = client(&url(&server)).await.mutex("m").unwrap().lock().await.unwrap();
    kill_holder(&server, "m");
    let error = guard.release().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost, "{error:?}");
}

#[tokio::test]
async fn a_silent_connection_is_replaced_and_its_lock_reacquired() {
    let server = Server::start().unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    let by_proxy = url(&server).replace(&server.addr().to_string(), &proxy.addr().to_string());
    let locks = Client::builder(open(&by_proxy).await).ttl(2 * SECOND).spawn().unwrap();
    let guard = locks.mutex("m").unwrap().lock().await.unwrap();
    proxy.spare_new();
    proxy.black_hole();
    within("it is lost", guard.lost()).await;
    let mutex = locks.mutex("m").unwrap();
    let next = within("it is had again", ask(async || mutex.lock().await)).await;
    assert!(next.token() > guard.token());
}

/// A session that is blocked in `GET_LOCK` cannot send a heartbeat.
#[tokio::test]
async fn a_waiter_on_a_silent_connection_acquires_through_another() {
    let server = Server::start().unwrap();
    let held = client(&url(&server)).await.mutex("m").unwrap().lock().await.unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    let by_proxy = url(&server).replace(&server.addr().to_string(), &proxy.addr().to_string());
    let locks =
        Client::builder(open(&format!("{by_proxy}?timeout=1s")).await).ttl(2 * SECOND).spawn().unwrap();
    let mutex = locks.mutex("m").unwrap();
    let next = tokio::spawn(async move { mutex.lock().await.unwrap() });
    waiting(&server, "1").await;
    proxy.spare_new();
    proxy.black_hole();
    held.release().await.unwrap();
    drop(within("it is had by another connection", next).await.unwrap());
}

/// Other programs may use up the server's limit of prepared statements.
#[tokio::test]
async fn running_out_of_prepared_statements_loses_no_lock() {
    let server = Server::start().unwrap();
    let engine = open(&url(&server)).await;
    let held = [claim("a", 1), claim("b", 2)];
    for claim in &held {
        token(&engine.join_one(claim).await);
    }
    server.run("SET GLOBAL max_prepared_stmt_count = 0").unwrap();
    engine.release(&key("a", 1)).await;
    token(&engine.look(&key("b", 2)).await);
    assert_eq!(
        server.run("SELECT IS_USED_LOCK('a') IS NULL, IS_USED_LOCK('b') IS NULL").unwrap().trim(),
        "1\t0"
    );
}

#[tokio::test]
async fn tokens_keep_rising_after_the_server_is_killed() {
    let server = Server::start().unwrap();
    let engine = open(&url(&server)).await;
    let mut last = token(&engine.join_one(claim("m", 1)).await);
    for id in 2..100 {
        let standing = engine.join_one(claim(&format!("m{id}"), id)).await;
        assert!(token(&standing) > last);
        last = token(&standing);
    }
    server.kill().unwrap();
    within("the loss is heard of", async {
        while ask(async || engine.try_refresh(&key("m", 1), 30 * SECOND).await).await != Standing::Gone {}
    })
    .await;
    server.restart().unwrap();
    let standing = ask(async || engine.try_join(claim("m", 200)).await).await;
    assert!(token(&standing) > last);
}

#[tokio::test]
async fn tokens_rise_while_the_clock_is_set_back_and_forward() {
    let server = Server::builder().fake_clock().start().unwrap();
    let engine = open(&url(&server)).await;
    let locks = client(&url(&server)).await;
    let guard = locks.mutex("held").unwrap().lock().await.unwrap();
    let mut last = token(&engine.join_one(claim("m", 1)).await);
    for (id, hours) in [(2, -1.0), (3, 1.0), (4, 0.0)] {
        server.shift_clock(hours * 3600.0).unwrap();
        engine.release(&key("m", id - 1)).await;
        let next = token(&engine.join_one(claim("m", id)).await);
        assert!(next > last, "shifted by {hours} h");
        last = next;
        // The held lock is unaffected, because sessions do not depend on the wall clock.
        ahead(&engine.join_one(claim("held", 100 + id)).await);
    }
    assert!(guard.is_valid());
    guard.release().await.unwrap();
}

#[tokio::test]
async fn waiting_opens_a_second_connection_that_closes_when_idle() {
    let server = Server::start().unwrap();
    server
        .run("CREATE USER guest WITH MAX_USER_CONNECTIONS 2; GRANT SELECT ON leasehold.* TO guest")
        .unwrap();
    let connections = "SELECT COUNT(*) FROM information_schema.processlist WHERE user = 'guest'";
    let held = client(&url(&server)).await.mutex("m").unwrap().lock().await.unwrap();
    let locks = client(&url(&server).replace("root@", "guest@")).await;
    let first = locks.mutex("first").unwrap().lock().await.unwrap();
    let wait = || {
        let mutex = locks.mutex("m").unwrap();
        tokio::spawn(async move { mutex.lock().await.unwrap().release().await })
    };
    let cancelled = wait();
    waiting(&server, "1").await;
    cancelled.abort();
    until_query(&server, connections, "1").await;
    let served = wait();
    waiting(&server, "1").await;
    held.release().await.unwrap();
    within("it holds", served).await.unwrap().unwrap();
    until_query(&server, connections, "1").await;
    first.release().await.unwrap();
}

/// `GET_LOCK` locks do not survive a restart of the server.
#[tokio::test(flavor = "multi_thread")]
async fn after_a_crash_holders_are_notified_before_waiters_acquire() {
    let server = Server::start().unwrap();
    // No renewal is due for minutes, so only the heartbeat can detect the crash.
    let locks = Client::builder(open(&url(&server)).await).ttl(600 * SECOND).spawn().unwrap();
    let others = client(&url(&server)).await;
    let (mut guards, mut waiting) = (Vec::new(), Vec::new());
    for n in 0..200 {
        let name = format!("lock {n}");
        let guard = locks.mutex(&name).unwrap().lock().await.unwrap();
        let mutex = others.mutex(&name).unwrap();
        assert!(mutex.try_lock().await.if_free().unwrap().is_none());
        guards.push(guard);
        waiting.push(tokio::spawn(async move { mutex.lock().await.unwrap() }));
    }
    server.kill().unwrap();
    server.restart().unwrap();
    for (waits, before) in waiting.into_iter().zip(&guards) {
        let guard = within("it is had", waits).await.unwrap();
        assert!(!before.is_valid(), "two hold");
        assert!(guard.token() > before.token());
    }
}

#[tokio::test]
async fn tokens_fall_after_a_restart_with_an_earlier_clock() {
    let server = Server::builder().fake_clock().start().unwrap();
    let before = token(&open(&url(&server)).await.join_one(claim("m", 1)).await);
    server.kill().unwrap();
    server.shift_clock(-3600.0).unwrap();
    server.restart().unwrap();
    assert!(token(&open(&url(&server)).await.join_one(claim("m", 2)).await) < before);
}

/// `GET_LOCK` locks are not replicated.
#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_failover_allows_two_holders_until_the_old_primary_stops() {
    let primary = Server::builder().primary().start().unwrap();
    let first = client(&url(&primary)).await.mutex("m").unwrap().lock().await.unwrap();
    let replica = Server::builder().start_replica_of(&primary).unwrap();
    replica.promote().unwrap();
    // Name no database, because the replica may not have received it yet.
    let there = url(&replica).replace("/leasehold", "");
    let second = client(&there).await.mutex("m").unwrap().try_lock().await.unwrap();
    assert!(first.is_valid());
    assert!(second.token() > first.token(), "its server was started later");
    primary.kill().unwrap();
    within("it is lost", first.lost()).await;
}
