//! The engine with Sentinels: it follows the master, reports locks that a failover has lost, and can wait for replicas.
//!
//! Every test starts its own three servers and three Sentinels. The Sentinels consider a master down after one second.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use leasehold_core::clock::BootClock;
use leasehold_core::examine::Severity;
use leasehold_core::{Claim, Clock, Engine, Env, ErrorKind, Guard, Hint, IfFree, Moment, Outcome, Query};
use leasehold_testkit::findings::Findings;
use leasehold_testkit::proxy::{Fate, Proxy};
use leasehold_testkit::redis::{Redis as Server, Sentinels};
use leasehold_testkit::setting::swap;
use leasehold_testkit::time::{ManualClock, SkewedClock, Timers};
use leasehold_testkit::waiters::until_queue_has;

use crate::line::{measured, waiters_behind};
use crate::support::*;

/// Opens an engine whose timers never fire. It neither polls the Sentinels nor times out, so it follows a failover
/// either at once or never.
async fn open_without_timers(set: &Sentinels, options: &str) -> leasehold_redis::Redis {
    let env = Timers::Never.on(ManualClock::new(Moment::BOOT, BootClock.wall_micros()));
    try_open_in(&format!("{}?timeout=5m{options}", set.url()), env).await.unwrap()
}

/// Opens an engine that reports a grant only after both replicas have acknowledged it, however long that takes.
async fn open_replicated(set: &Sentinels) -> leasehold_redis::Redis {
    open(&format!("{}?wait_replicas=2&timeout=5m", set.url())).await
}

/// A URL whose grants do not wait for the replicas, so that a failover can lose them.
fn unconfirmed(set: &Sentinels) -> String {
    format!("{}?wait_replicas=0", set.url())
}

/// Disconnects the replicas from the master, so that they miss its later writes. The Sentinels repair this, but only
/// after a while.
fn leave_replicas_behind(set: &Sentinels) {
    for replica in set.replicas().unwrap() {
        replica.ask("REPLICAOF 127.0.0.1 1");
    }
}

/// Denies clients the Sentinels' announcement channels, while queries still work. That is the default for a new ACL
/// user in Redis 7.
fn deny_announcements(set: &Sentinels) {
    for sentinel in set.sentinels() {
        // The hello channel stays allowed, because the Sentinels use it as clients to discover each other.
        sentinel.ask("ACL SETUSER default resetchannels &__sentinel__:hello");
    }
}

/// Takes locks until one of them is stored on this server.
async fn until_engine_uses(master: &Server, engine: &leasehold_redis::Redis) {
    // Each probe uses a new name, because the new master was a replica and so also has the locks that were taken
    // earlier.
    static NEXT: AtomicU32 = AtomicU32::new(1000);
    until("the engine is led to the new master", async || {
        let id = NEXT.fetch_add(1, Ordering::Relaxed).into();
        let resource = format!("probe{id}");
        let granted = engine.try_join(claim(&resource, id)).await.is_ok();
        granted && master.get(&format!("lock:{resource}")) == Some(hex(id))
    })
    .await;
}

/// Takes a lock, checks that it is stored on the expected master, and returns its token.
async fn granted_by(master: &Server, engine: &leasehold_redis::Redis, resource: &str, id: u128) -> u64 {
    let mut got = None;
    until("the engine grants again", async || {
        got = engine.try_join(claim(resource, id)).await.ok();
        got.is_some()
    })
    .await;
    assert_eq!(master.get(&format!("lock:{resource}")), Some(hex(id)), "{} is not asked", **master);
    token(&got.unwrap()).get()
}

/// Checks that a holder and its waiters, all connected by this URL, keep working when `switch` replaces the master.
async fn check_failover<'a>(set: &'a Sentinels, url: &str, switch: impl FnOnce() -> &'a Server) {
    let holder = client(url, 5 * SECOND).await;
    let engine = open(url).await;
    let old = set.master().unwrap().port();
    let before = next_token(&engine, "other", 1).await;
    let held = holder.mutex("r").unwrap().lock().await.unwrap();
    let waiters = waiters_behind(&held, url).await;
    let new = switch();
    let announced = BootClock.now();
    assert_ne!(new.port(), old);
    until_engine_uses(new, &engine).await;
    measured("from the announcement of the new master to a grant", announced);
    let after = granted_by(new, &engine, "other", 2).await;
    assert!(after > before, "{after} after {before}");
    drop(held.release().await);
    waiters.served().await;
    measured("to the last waiter", announced);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_planned_failover_is_followed() {
    let set = Sentinels::start().unwrap();
    check_failover(&set, &set.url(), || set.fail_over().unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_failover_is_followed_within_a_second() {
    let set = Sentinels::start().unwrap();
    let engine = open(&set.url()).await;
    // A busy machine may take longer now and then.
    let mut took = Vec::new();
    while took.last().is_none_or(|last| *last > SECOND) {
        assert!(took.len() < 5, "{took:?}");
        let new = set.fail_over().unwrap();
        let announced = BootClock.now();
        until_engine_uses(new, &engine).await;
        took.push(BootClock.now().since(announced));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_failover_is_followed_over_encrypted_connections() {
    let set = Sentinels::start_with(&Server::builder().tls().unwrap()).unwrap();
    let ca = set.servers()[0].certificates().unwrap().authority();
    check_failover(&set, &format!("{}?tls=true&ca={}", set.url(), ca.display()), || set.fail_over().unwrap())
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_killed_master_is_replaced() {
    let set = Sentinels::start().unwrap();
    check_failover(&set, &set.url(), || set.await_new_master(set.kill_master().unwrap()).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_demoted_master_is_not_used_again() {
    let set = Sentinels::start().unwrap();
    // The timeout is longer than the test, so that only the failover can end a request to the old master.
    let engine = open(&format!("{}?timeout=5m", set.url())).await;
    let before = next_token(&engine, "r", 1).await;
    let old = set.master().unwrap();
    old.pause().unwrap();
    // This request is in flight while the old master is paused. That server may grant it when it resumes, and the
    // engine must not trust such a grant.
    let in_flight = tokio::spawn(engine.join(&[claim("lost", 2)]));
    let new = set.await_new_master(old).unwrap();
    let error = within("the request under way fails", in_flight).await.unwrap().remove(0).unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown), "{error}");
    let (mut last, mut id) = (before, 3);
    let mut rises = async || {
        id += 1;
        let next = granted_by(new, &engine, "r", id).await;
        engine.release(&key("r", id)).await;
        assert!(next > last, "{next} after {last}");
        last = next;
    };
    rises().await;
    old.resume().unwrap();
    // The old master acts as a master until the Sentinels demote it. They also close all its connections then,
    // including the one that this test uses for `ROLE`, so a failed `ROLE` is retried.
    until("the old master is a replica", async || {
        rises().await;
        old.command(["ROLE"]).is_ok_and(|role| role.list()[0].text() == "slave")
    })
    .await;
}

/// Checks that the engine leaves a master that was replaced without learning of it, and that therefore still answers
/// clients.
async fn check_stale_master_is_left(set: &Sentinels, engine: &leasehold_redis::Redis) {
    let old = set.master().unwrap();
    let mut last = granted_by(old, engine, "r", 1).await;
    engine.release(&key("r", 1)).await;
    set.network().cut_off(0, Fate::Vanish);
    let new = set.await_new_master(old).unwrap();
    until_engine_uses(new, engine).await;
    for id in 2..20 {
        let next = granted_by(new, engine, "r", id).await;
        engine.release(&key("r", id)).await;
        assert!(next > last, "{next} after {last}");
        last = next;
    }
    assert_eq!(old.ask("ROLE").list()[0].text(), "master");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn an_announced_failover_is_followed_while_the_old_master_answers() {
    let set = Sentinels::start_divisible(&Server::builder(), 1).unwrap();
    // This engine does not poll the Sentinels, so only their announcement can make it switch.
    check_stale_master_is_left(&set, &open_without_timers(&set, "&wait_replicas=0").await).await;
}

/// Waits until this many engines have queried each Sentinel. Engines with stopped clocks do not poll them again.
async fn until_queried_by(set: &Sentinels, engines: usize) {
    let asked =
        |sentinel: &Server| sentinel.ask("CLIENT LIST").text().matches("cmd=sentinel|").count() >= engines;
    until("they have asked the Sentinels", async || set.sentinels().iter().all(asked)).await;
}

/// The Sentinels' epochs start over when an operator registers another server under the master's name. The old master
/// still answers.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_master_replaced_by_an_operator_is_followed() {
    let set = Sentinels::start().unwrap();
    let old = set.fail_over().unwrap();
    let engine = open_without_timers(&set, "&wait_replicas=0").await;
    let before = granted_by(old, &engine, "r", 1).await;
    engine.release(&key("r", 1)).await;
    until_queried_by(&set, 1).await;
    let (name, new) = (set.master_name(), set.replicas().unwrap()[0]);
    for sentinel in set.sentinels() {
        sentinel.ask(&format!("SENTINEL REMOVE {name}"));
    }
    new.ask("REPLICAOF NO ONE");
    for sentinel in set.sentinels() {
        sentinel.ask(&format!("SENTINEL MONITOR {name} 127.0.0.1 {} 2", new.port()));
    }
    until_engine_uses(new, &engine).await;
    assert!(granted_by(new, &engine, "r", 2).await > before);
    assert_eq!(old.ask("ROLE").list()[0].text(), "master");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn sentinels_are_polled_if_subscribing_is_denied() {
    let set = Sentinels::start_divisible(&Server::builder(), 1).unwrap();
    deny_announcements(&set);
    check_stale_master_is_left(&set, &open(&set.url()).await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn renewals_move_to_the_new_master_after_a_readonly_error() {
    let set = Sentinels::start().unwrap();
    // Without announcements, the engine can learn of the failover only from the old master's errors.
    deny_announcements(&set);
    let old = set.master().unwrap();
    let first = Claim { ttl: LONG, ..claim("r", 1) };
    let held = token(&open_replicated(&set).await.join_one(first).await);
    let mut engines = Vec::new();
    for options in ["", "&wait_replicas=1"] {
        let engine = open_without_timers(&set, options).await;
        assert_eq!(token(&engine.look(&key("r", 1)).await), held);
        engines.push(engine);
    }
    until_queried_by(&set, engines.len()).await;
    let new = set.fail_over().unwrap();
    // Demotes the old master by hand, because the Sentinels would also close its connections.
    old.ask(&format!("REPLICAOF 127.0.0.1 {}", new.port()));
    old.await_in_sync().unwrap();
    for (engine, times) in engines.into_iter().zip(2..) {
        let renew = async || engine.try_refresh(&key("r", 1), times * LONG).await;
        let error = renew().await.unwrap_err();
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::NotApplied), "{error}");
        let before = new.pttl("lock:r");
        assert_eq!(token(&ask(renew).await), held);
        assert!(new.pttl("lock:r") > before);
    }
}

/// Disconnects the replicas, releases the first claim, issues many more tokens, and kills the master. Returns the new
/// master, whose counter is still at `older`, and the last token that the old master issued.
async fn lose_tokens<'a>(
    set: &'a Sentinels,
    engine: &leasehold_redis::Redis,
    older: u64,
) -> (&'a Server, u64) {
    leave_replicas_behind(set);
    engine.release(&key("r", 1)).await;
    let mut last = older;
    for id in 2..100 {
        last = next_token(engine, "r", id).await;
    }
    let old = set.kill_master().unwrap();
    let new = set.await_new_master(old).unwrap();
    assert_eq!(new.get(&new.counter()), Some(older.to_string()));
    (new, last)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn tokens_rise_after_failover_to_an_older_counter() {
    let set = Sentinels::start().unwrap();
    let engine = open(&unconfirmed(&set)).await;
    let older = next_token(&open_replicated(&set).await, "r", 1).await;
    let replicas = set.replicas().unwrap();
    until("the replicas know that it is free", async || replicas.iter().all(|r| r.keys().is_empty())).await;
    let (new, last) = lose_tokens(&set, &engine, older).await;
    let next = granted_by(new, &engine, "r", 100).await;
    assert!(next > last, "{next} after {last}");
}

/// As in the previous test, the new master has an old counter. Here its clock is behind too, so raising the counter to
/// the clock does not help.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn tokens_fall_after_failover_to_an_older_counter_and_clock() {
    let set = Sentinels::start_with(&Server::builder().fake_clock()).unwrap();
    let engine = open(&unconfirmed(&set)).await;
    let older = next_token(&open_replicated(&set).await, "r", 1).await;
    let replicas = set.replicas().unwrap();
    until("the replicas know that it is free", async || replicas.iter().all(|r| r.keys().is_empty())).await;
    for replica in replicas {
        replica.shift_clock(-3600.0).unwrap();
    }
    let (new, last) = lose_tokens(&set, &engine, older).await;
    let next = granted_by(new, &engine, "r", 100).await;
    assert_eq!(next, older + 1);
    fence_refuses(next, last).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn tokens_rise_after_a_failover_loses_a_release() {
    let set = Sentinels::start().unwrap();
    let engine = open(&unconfirmed(&set)).await;
    let first = Claim { ttl: LONG, ..claim("r", 1) };
    let older = token(&open_replicated(&set).await.join_one(first).await).get();
    let (_, last) = lose_tokens(&set, &engine, older).await;
    // The new master still shows the released claim as the holder. A new claim queues behind it, and gets its token
    // when it joins.
    assert_eq!(ahead(&ask(async || engine.try_join(claim("r", 100)).await).await), 1);
    engine.release(&key("r", 1)).await;
    let next = token(&engine.look(&key("r", 100)).await).get();
    assert!(next > last, "{next} after {last}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_lock_lost_in_a_failover_is_reported_and_fenced() {
    let set = Sentinels::start().unwrap();
    let (first, second) = (client(&unconfirmed(&set), LONG).await, client(&set.url(), LONG).await);
    leave_replicas_behind(&set);
    let forgotten = first.mutex("r").unwrap().lock().await.unwrap();
    let old = set.kill_master().unwrap();
    set.await_new_master(old).unwrap();
    // The first holder learns of the loss when it reconnects, long before a renewal is due.
    within("the first knows that it is lost", forgotten.lost()).await;
    let held = within("the second has it", second.mutex("r").unwrap().lock()).await.unwrap();
    // A store that has seen the second holder's token refuses the first holder.
    fence_refuses(forgotten.token().get(), held.token().get()).await;
    assert!(held.is_valid());
    held.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_grant_waits_for_replicas() {
    let set = Sentinels::start().unwrap();
    let url = format!("{}?wait_replicas=1", set.url());
    let (first, second) = (client(&url, 5 * SECOND).await, client(&url, 5 * SECOND).await);
    let replicas = set.replicas().unwrap();
    let at_a_replica = |guard: &Guard| {
        let held = Some(guard.id().to_string());
        assert!(replicas.iter().any(|replica| replica.get("lock:r") == held), "no replica has it");
    };
    let held = first.mutex("r").unwrap().lock().await.unwrap();
    at_a_replica(&held);
    let waiting = tokio::spawn(async move { (second.mutex("r").unwrap().lock().await.unwrap(), second) });
    let observer = open(&url).await;
    until_queue_has(&observer, held.name(), 2).await;
    let before = held.token();
    held.release().await.unwrap();
    let (held, second) = within("the second has it", waiting).await.unwrap();
    at_a_replica(&held);
    assert!(held.token() > before);
    held.release().await.unwrap();

    for replica in &replicas {
        replica.pause().unwrap();
    }
    // Concurrent requests share one `WAIT`, and each of them gets the error.
    let cut: Vec<_> = (0..20).map(|n| format!("cut{n}")).collect();
    let asked = cut.iter().map(|resource| observer.try_join(claim(resource, 1)));
    for answer in futures_util::future::join_all(asked).await {
        let error = answer.unwrap_err();
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown));
        assert!(
            error.to_string().contains("only 0 of the 1 replicas that `wait_replicas` requires"),
            "{error}"
        );
    }
    for resource in &cut {
        observer.release(&key(resource, 1)).await;
    }
    let refused = second.mutex("cut").unwrap().lock_within(2 * SECOND).await.if_free();
    assert!(!matches!(refused, Ok(Some(_))), "granted without a replica");
    let master = set.master().unwrap();
    until("nothing is left of it", async || master.keys().is_empty()).await;
    for replica in &replicas {
        replica.resume().unwrap();
    }
    let held = within("it can be had again", second.mutex("cut").unwrap().lock()).await.unwrap();
    held.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_handoff_counts_only_after_enough_replicas_acknowledge_it() {
    let set = Sentinels::start().unwrap();
    let engine = open(&format!("{}?wait_replicas=2", set.url())).await;
    let (master, replicas) = (set.master().unwrap(), set.replicas().unwrap());
    let before = token(&engine.join_one(claim("r", 1)).await);
    let mut hints = engine.watch(&key("r", 2));
    assert_eq!(ahead(&engine.join_one(claim("r", 2)).await), 1);
    // One replica's acknowledgement is not enough when two are required.
    replicas[0].pause().unwrap();
    engine.release(&key("r", 1)).await;
    // The master has granted the lock to the waiter, but neither the hint nor the reply to a renewal may report that
    // yet.
    assert_eq!(within("the hint comes", hints.next()).await, Some(Hint::Look));
    assert_eq!(master.get("lock:r"), Some(hex(2)));
    let error = engine.try_refresh(&key("r", 2), LONG).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown), "{error}");
    replicas[0].resume().unwrap();
    let held = ask(async || engine.try_refresh(&key("r", 2), LONG).await).await;
    assert!(token(&held) > before);
    for replica in replicas {
        assert_eq!(replica.get("lock:r"), Some(hex(2)));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_handoff_that_no_replica_confirms_is_withdrawn() {
    let set = Sentinels::start().unwrap();
    let url = format!("{}?wait_replicas=1", set.url());
    let (first, second) = (client(&url, 60 * SECOND).await, client(&url, 5 * SECOND).await);
    let (master, replicas) = (set.master().unwrap(), set.replicas().unwrap());
    let held = first.mutex("r").unwrap().lock().await.unwrap();
    let lock = second.mutex("r").unwrap();
    let waiting = tokio::spawn(async move { lock.lock().await.unwrap() });
    until_queue_has(&open(&set.url()).await, held.name(), 2).await;
    for replica in &replicas {
        replica.pause().unwrap();
    }
    let before = held.token();
    held.release().await.unwrap();
    let unconfirmed = master.get("lock:r");
    assert!(unconfirmed.is_some(), "the master has let nobody in");
    // The client withdraws the unconfirmed grant, and joins the queue again under a new id.
    until("the grant is withdrawn", async || {
        assert!(!waiting.is_finished(), "it holds, and no replica has it");
        master.get("lock:r") != unconfirmed
    })
    .await;
    for replica in &replicas {
        replica.resume().unwrap();
    }
    let held = within("it is confirmed", waiting).await.unwrap();
    assert!(held.token() > before && Some(held.id().to_string()) != unconfirmed);
    held.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn unknown_masters_fail_and_one_dead_sentinel_is_tolerated() {
    let set = Sentinels::start().unwrap();
    let (all, name) = (set.url(), set.master_name());
    let error = try_open(&all.replace(name, "mymaster")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert!(error.to_string().contains("knows no master `mymaster`"), "{error}");
    let error = try_open("redis+sentinel://127.0.0.1:1,127.0.0.1:2/mymaster").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("Sentinel 127.0.0.1:"), "{error}");

    // Two of the three Sentinels are enough to connect and to follow a failover.
    let master = set.master().unwrap();
    set.sentinels()[0].kill().unwrap();
    let error = try_open(&all.replace(name, "mymaster")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
    let engine = open(&all).await;
    granted_by(master, &engine, "r", 1).await;
    set.kill_master().unwrap();
    let new = set.await_new_master(master).unwrap();
    granted_by(new, &engine, "s", 2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn servers_and_sentinels_use_separate_passwords() {
    let set = Sentinels::start().unwrap();
    for sentinel in set.sentinels() {
        sentinel.ask(&format!("SENTINEL SET {} auth-pass secret", set.master_name()));
        sentinel.ask("SENTINEL CONFIG SET sentinel-pass hidden");
        sentinel.ask("ACL SETUSER default resetpass >hidden");
    }
    for server in set.servers() {
        server.ask("CONFIG SET masterauth secret requirepass secret");
    }
    let ours = set.url().replace("://", "://:secret@");
    let engine = open(&format!("{ours}?sentinel_password=hidden")).await;
    next_token(&engine, "r", 1).await;
    let url =
        leasehold_core::url::EngineUrl::parse(&ours).unwrap().with_variables([("REDISCLI_AUTH", "hidden")]);
    let config = leasehold_redis::Config::from_url(url).unwrap();
    next_token(&leasehold_redis::Redis::open(config, leasehold_core::Env::system()).await.unwrap(), "r", 2)
        .await;
    assert!(refused(&ours).await.contains("`sentinel_password=`"));
    for url in [
        ours.clone(),
        format!("{ours}?sentinel_password=wrong"),
        format!("{}?sentinel_password=hidden", set.url()),
        format!("{}?sentinel_password=hidden", ours.replace("secret", "wrong")),
    ] {
        let error = try_open(&url).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.outcome()),
            (ErrorKind::Denied, Outcome::NotApplied),
            "{url}: {error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn locks_work_with_the_minimal_sentinel_acl() {
    let set = Sentinels::start().unwrap();
    let all = |rules: &str| {
        for sentinel in set.sentinels() {
            sentinel.ask(&format!("ACL SETUSER watcher {rules}"));
        }
    };
    all(&format!("on >hidden resetchannels {}", rights("&+switch-master")));
    let url = format!("{}?sentinel_user=watcher&sentinel_password=hidden", set.url());
    let engine = open(&url).await;
    next_token(&engine, "r", 1).await;
    until("it hears both channels of each", async || {
        set.sentinels().iter().all(|sentinel| {
            let clients = sentinel.ask("CLIENT LIST");
            clients.text().lines().any(|one| one.contains(" user=watcher ") && one.contains(" sub=2 "))
        })
    })
    .await;

    all("-@all +sentinel|get-master-addr-by-name");
    let error = try_open(&url).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
    assert!(error.to_string().contains("'sentinel"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_holder_partitioned_with_its_master_loses_the_lock() {
    let set = Sentinels::start_divisible(&Server::builder(), 1).unwrap();
    let proxies: Vec<_> = set.sentinels().iter().map(|one| Proxy::before(one.addr(), 1).unwrap()).collect();
    let addresses: Vec<_> = proxies.iter().map(|proxy| proxy.addr().to_string()).collect();
    let url = format!("redis+sentinel://{}/{}?wait_replicas=0", addresses.join(","), set.master_name());
    let (holder, engine) = (client(&url, 3 * SECOND).await, open(&url).await);
    let guard = holder.mutex("r").unwrap().lock().await.unwrap();
    proxies.iter().for_each(Proxy::black_hole);
    set.network().cut_off(0, Fate::Vanish);
    within("the holder loses the lock", guard.lost()).await;
    let listed = engine.inspect(Query::default(), None).await;
    for error in [listed.unwrap_err(), engine.try_join(claim("s", 1)).await.unwrap_err()] {
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::NotApplied), "{error}");
        assert!(error.to_string().contains("still the master"), "{error}");
    }
    assert_eq!(set.servers()[0].ask("ROLE").list()[0].text(), "master");
    let new = set.await_new_master(&set.servers()[0]).unwrap();
    proxies.iter().for_each(|proxy| proxy.heal().unwrap());
    until_engine_uses(new, &engine).await;
}

/// The age, stated in docs/engines/redis.md, at which a confirmation of the master expires.
const CONFIRMATION_TTL: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn half_of_the_sentinels_or_all_replicas_confirm_the_master() {
    let set = Sentinels::start().unwrap();
    let (sentinels, replicas) = (set.sentinels(), set.replicas().unwrap());
    let clock = Arc::new(SkewedClock::default());
    let env = Env { clock: clock.clone(), ..Env::system() };
    let engine = try_open_in(&set.url(), env).await.unwrap();
    let held = Claim { ttl: LONG, ..claim("r", 1) };
    token(&engine.join_one(&held).await);
    let renew = async || engine.try_refresh(&held, LONG).await;

    // With all Sentinels down, the connected replicas confirm the master.
    sentinels.iter().for_each(|sentinel| sentinel.kill().unwrap());
    clock.skip(CONFIRMATION_TTL);
    token(&ask(renew).await);

    // With a replica down as well, nothing confirms the master.
    replicas[0].kill().unwrap();
    let master = &set.servers()[0];
    until("the master misses it", async || master.ask("INFO").text().contains("connected_slaves:1")).await;
    until("renewals stop", async || {
        clock.skip(CONFIRMATION_TTL);
        renew().await.is_err()
    })
    .await;

    // Two of the three Sentinels confirm the master again.
    sentinels[..2].iter().for_each(|sentinel| sentinel.restart().unwrap());
    token(&ask(renew).await);

    // One Sentinel is not enough. It may be cut off together with the master, while the other two perform a failover.
    sentinels[1].kill().unwrap();
    until("renewals stop again", async || {
        let usable = sentinels[0].command(["SENTINEL", "CKQUORUM", set.master_name()]);
        usable.is_err_and(|error| error.to_string().contains("1 usable")) && renew().await.is_err()
    })
    .await;
    clock.skip(CONFIRMATION_TTL);
    assert!(renew().await.unwrap_err().to_string().contains("still the master"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn unresponsive_sentinels_are_skipped_before_the_timeout() {
    let set = Sentinels::start().unwrap();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (silent, real) = (silent.local_addr().unwrap(), set.sentinels()[0].addr());
    let url = format!("redis+sentinel://{silent},{silent},{real}/{}?timeout=1h", set.master_name());
    within("a lock is granted", async { next_token(&open(&url).await, "r", 1).await }).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn the_setting_survives_a_failover() {
    let set = Sentinels::start().unwrap();
    open_replicated(&set).await.setting(swap(None, "v")).await.unwrap();
    set.kill_master().unwrap();
    let read = ask(async || try_open(&set.url()).await?.setting(None).await).await;
    assert_eq!(read.as_deref(), Some("v"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn examine_reports_dead_and_disagreeing_sentinels() {
    let (set, stranger) = (Sentinels::start().unwrap(), Server::start().unwrap());
    let engine = open(&format!("{}?timeout=60s", set.url())).await;
    Findings::of_new(&engine)
        .await
        .has("replication", Severity::Fine, "waits for the live replicas")
        .passes(&["lock-space"]);
    let (down, astray, name) = (&set.sentinels()[1], &set.sentinels()[2], set.master_name());
    down.kill().unwrap();
    astray.ask(&format!("SENTINEL REMOVE {name}"));
    astray.ask(&format!("SENTINEL MONITOR {name} 127.0.0.1 {} 2", stranger.port()));
    let findings = Findings(ask(async || engine.examine().await).await);
    findings.has("replication", Severity::Warning, &down.addr().to_string());
    findings.has("lock-space", Severity::Unsafe, &stranger.addr().to_string());
}
