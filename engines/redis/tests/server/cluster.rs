//! The engine on a cluster: slots migrate and nodes fail while locks are held and waited for.
//!
//! Every test starts its own cluster of six nodes.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::StreamExt;
use futures_util::future::{join_all, try_join_all};
use leasehold_core::clock::BootClock;
use leasehold_core::credentials::{CALLBACK_FAILED, Credentials};
use leasehold_core::engine::Left;
use leasehold_core::examine::Severity;
use leasehold_core::url::EngineUrl;
use leasehold_core::{ClaimRef, Client, Clock, Engine, Env, ErrorKind, Guard, Hint, Query, Token};
use leasehold_redis::{Config, Redis};
use leasehold_testkit::findings::Findings;
use leasehold_testkit::proxy::Way;
use leasehold_testkit::redis::{Cluster, Redis as Server, Reply};
use leasehold_testkit::setting::is_a_register_of_the_lock_space;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use crate::line::{measured, waiters_behind};
use crate::support::*;

/// The keys in a slot, at the node that serves it.
fn keys_in(cluster: &Cluster, slot: u16) -> Vec<String> {
    let keys = cluster.master_of(slot).unwrap().ask(&format!("CLUSTER GETKEYSINSLOT {slot} 100"));
    keys.list().iter().map(|key| key.text().to_owned()).collect()
}

fn slot_of(cluster: &Cluster, resource: &str) -> u16 {
    cluster.slot_of(&format!("lock:{resource}")).unwrap()
}

/// Waits for the notification of a grant, and returns its token.
async fn notified_token(hints: &mut leasehold_core::engine::Hints) -> Token {
    loop {
        if let Hint::Held(token) = within("it is told", hints.next()).await.unwrap() {
            return token;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn handoff_notifications_follow_a_migrated_slot() {
    let cluster = Cluster::start().unwrap();
    // Otherwise a notification would only tell the waiter to poll.
    let url = format!("{}?wait_replicas=0", cluster.url());
    let (holder, waiter) = (open(&url).await, open(&url).await);
    let all = (0..20).flat_map(|n| (1..5).map(move |k| key(&format!("r{n}"), 10 * n + k))).collect();
    let alive = tokio::spawn(keep_alive(holder.clone(), all));
    // The locks cover several slots of each node, and the inbox must be subscribed in all of them.
    let resources: Vec<_> = (0..20).map(|n| (format!("r{n}"), 10 * n)).collect();
    let mut watched = Vec::new();
    for (resource, id) in &resources {
        token(&holder.join_one(claim(resource, id + 1)).await);
        for ahead_of in 1..4 {
            let next = waiter.join_one(claim(resource, id + 1 + u128::from(ahead_of))).await;
            assert_eq!(ahead(&next), ahead_of);
        }
        let mut hints = waiter.watch(&key(resource, id + 2));
        // The first hint shows that the inbox has been subscribed.
        assert_eq!(within("it is subscribed", hints.next()).await, Some(Hint::Look));
        watched.push(hints);
    }
    for ((resource, id), hints) in resources.iter().zip(&mut watched) {
        holder.release(&key(resource, id + 1)).await;
        // The waiter has not polled, so only the node's notification can report the grant.
        assert_eq!(notified_token(hints).await, token(&waiter.look(&key(resource, id + 2)).await));
        *hints = waiter.watch(&key(resource, id + 3));
    }
    // When a slot moves, the old node ends the subscription, and the engine must subscribe on the new node.
    let (resource, id) = &resources[0];
    let slot = slot_of(&cluster, resource);
    cluster.move_slot(slot, cluster.other_master(slot).unwrap()).unwrap();
    assert_eq!(within("it is subscribed again", watched[0].next()).await, Some(Hint::Look));
    waiter.release(&key(resource, id + 2)).await;
    assert_eq!(notified_token(&mut watched[0]).await, token(&waiter.look(&key(resource, id + 3)).await));
    // The nodes close the engine's connections, each of which has several subscriptions.
    let kill = |node: &Server| node.ask("CLIENT KILL TYPE pubsub").int();
    assert!(cluster.nodes().iter().map(kill).sum::<i64>() >= 3);
    until("the inbox is subscribed in all slots again", async || {
        let channels = cluster.nodes().iter().map(|node| node.ask("PUBSUB SHARDCHANNELS"));
        let of =
            |reply: &Reply| reply.list().iter().map(|channel| channel.text().to_owned()).collect::<Vec<_>>();
        channels.flat_map(|reply| of(&reply)).collect::<BTreeSet<_>>().len() == resources.len()
    })
    .await;
    for ((resource, id), hints) in resources.iter().zip(&mut watched).skip(1) {
        let before = token(&waiter.look(&key(resource, id + 2)).await);
        waiter.release(&key(resource, id + 2)).await;
        assert!(notified_token(hints).await > before);
    }
    alive.abort();
}

/// Renews these claims every second, because a waiting claim expires otherwise.
async fn keep_alive(engine: Redis, claims: Vec<ClaimRef>) {
    loop {
        join_all(claims.iter().map(|claim| engine.try_refresh(claim, 30 * SECOND))).await;
        BootClock.sleep_until(BootClock.now() + SECOND).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn all_keys_of_a_lock_share_one_slot() {
    let cluster = Cluster::start().unwrap();
    let engine = open(&cluster.url()).await;
    for (n, resource) in
        (1..).zip(["a", "{", "}", "{}", "{}a", "a{b", "a}b{c", "{a}", "{a}b", "x{{y}}z", "leasehold:{000}"])
    {
        let slot = slot_of(&cluster, resource);
        token(&engine.join_one(claim(resource, n)).await);
        assert_eq!(ahead(&engine.join_one(claim(resource, 1000 + n)).await), 1);
        let keys = keys_in(&cluster, slot);
        assert_eq!(keys.len(), 3, "the key, the queue and the counter: {keys:?}");
        for key in &keys {
            assert_eq!(cluster.slot_of(key).unwrap(), slot, "{key}");
        }
        // The engine must resend the scripts to a node that has lost them.
        for node in cluster.nodes() {
            node.ask("SCRIPT FLUSH");
        }
        token(&engine.look(&key(resource, n)).await);
        engine.release(&key(resource, n)).await;
        token(&engine.look(&key(resource, 1000 + n)).await);
        assert_eq!(engine.names("", 100).await, [resource]);
        engine.release(&key(resource, 1000 + n)).await;
        assert_eq!(keys_in(&cluster, slot).len(), 1, "only the counter stays");
    }
}

/// The step of a slot's migration after which the lock is released.
#[derive(PartialEq)]
enum Point {
    Begun,
    KeysMoved,
    Ended,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn holders_and_waiters_survive_a_slot_migration() {
    let cluster = Cluster::start().unwrap();
    let (client, engine) = (client(&cluster.url(), 3 * SECOND).await, open(&cluster.url()).await);
    let slot = slot_of(&cluster, "r");
    let mut last = next_token(&engine, "r", 1).await;
    for point in [Point::Begun, Point::KeysMoved, Point::Ended] {
        let mut held = Some(within("it is held", client.mutex("r").unwrap().lock()).await.unwrap());
        let mut waiters = Some(waiters_behind(held.as_ref().unwrap(), &cluster.url()).await);
        assert!(held.as_ref().unwrap().token().get() > last);
        let mut now = async |here: Point| {
            if let Some(guard) = &held {
                within("it is renewed", guard.renewed(guard.deadline())).await;
            }
            if here == point {
                held.take().unwrap().release().await.unwrap();
                waiters.take().unwrap().served().await;
            }
        };
        let to = cluster.other_master(slot).unwrap();
        cluster.begin_move(slot, to).unwrap();
        now(Point::Begun).await;
        if is_free(&cluster, slot) {
            // During the migration neither node can safely grant a free lock. The request must fail without storing
            // anything.
            let error = engine.try_join(claim("r", 2)).await.unwrap_err();
            assert!(error.is_transient(), "{error}");
            assert!(is_free(&cluster, slot), "{:?}", keys_in(&cluster, slot));
        }
        cluster.move_keys(slot, to).unwrap();
        now(Point::KeysMoved).await;
        cluster.end_move(slot, to).unwrap();
        now(Point::Ended).await;
        let next = within("it can be had", until_granted(&engine, "r", 3)).await;
        engine.release(&key("r", 3)).await;
        assert!(next > last);
        last = next;
    }
}

/// An uncontended claim uses only one of the three keys that a request may name, so the migration does not block its
/// requests.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn an_uncontended_lock_is_renewed_and_released_during_migration() {
    let cluster = Cluster::start().unwrap();
    let engine = open(&cluster.url()).await;
    let slot = slot_of(&cluster, "r");
    for keys_are_moved in [false, true] {
        let held = token(&engine.join_one(claim("r", 1)).await);
        let to = cluster.other_master(slot).unwrap();
        cluster.begin_move(slot, to).unwrap();
        if keys_are_moved {
            cluster.move_keys(slot, to).unwrap();
        }
        let server = if keys_are_moved { to } else { cluster.master_of(slot).unwrap() };
        let left = || {
            let mut connection = server.connect().unwrap();
            connection.command(["ASKING"]).unwrap();
            connection.command(["PTTL", "lock:r"]).unwrap().int()
        };
        let before = left();
        let renewed = engine.try_refresh(&key("r", 1), 2 * LONG).await.unwrap();
        assert_eq!(token(&renewed), held);
        assert!(left() > before);
        engine.release(&key("r", 1)).await;
        assert_eq!(server.ask(&format!("CLUSTER COUNTKEYSINSLOT {slot}")).int(), 1, "only the counter stays");
        cluster.move_keys(slot, to).unwrap();
        cluster.end_move(slot, to).unwrap();
    }
}

fn is_free(cluster: &Cluster, slot: u16) -> bool {
    keys_in(cluster, slot).len() == 1
}

/// Repeats a join until it succeeds, and returns the token.
async fn until_granted(engine: &Redis, resource: &str, id: u128) -> u64 {
    let mut got = None;
    until("it is granted", async || {
        got = engine.try_join(claim(resource, id)).await.ok();
        got.is_some()
    })
    .await;
    token(&got.unwrap()).get()
}

async fn lock_all(client: &Client, names: &[String]) -> Vec<Guard> {
    let locks = names.iter().map(|name| async { client.mutex(name).unwrap().lock().await });
    try_join_all(locks).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn killing_a_master_loses_at_most_its_own_locks() {
    let cluster = Cluster::start().unwrap();
    // The TTL is much longer than a failover, because the other masters also refuse requests until that has finished.
    let client = client(&cluster.url(), 30 * SECOND).await;
    let names: Vec<_> = (0..200).map(|n| format!("r{n}")).collect();
    let guards = lock_all(&client, &names).await;
    let slot = slot_of(&cluster, "r0");
    let ports: Vec<_> =
        names.iter().map(|name| cluster.master_of(slot_of(&cluster, name)).unwrap().port()).collect();
    let killed = BootClock.now();
    let old = cluster.kill_master(slot).unwrap();
    cluster.await_takeover(slot, old).unwrap();
    measured("from the death of a master to the take-over", killed);
    let taken_over = BootClock.now();
    // Every lock must be renewed. Only a lock on the killed master may be reported as lost instead.
    let outcomes = guards.iter().map(|guard| async {
        let deadline = guard.deadline();
        within("its holder knows", async {
            tokio::select! {
                () = guard.renewed(deadline) => guard.is_valid(),
                () = guard.lost() => false,
            }
        })
        .await
    });
    let outcomes = join_all(outcomes).await;
    for ((name, port), survived) in names.iter().zip(ports).zip(&outcomes) {
        assert!(*survived || port == old.port(), "`{name}` is lost, and its master lives");
    }
    let survived = outcomes.into_iter().filter(|survived| *survived).count();
    measured(&format!("until {survived} holds of 200 were renewed and the others reported lost"), taken_over);
    let tokens: Vec<_> = guards.iter().map(|guard| guard.token()).collect();
    for guard in guards {
        // The release may fail. Either way the lock becomes free, at the latest when its TTL ends.
        drop(guard.release().await);
    }
    let again = within("all can be had again", lock_all(&client, &names)).await;
    for (guard, before) in again.iter().zip(tokens) {
        assert!(guard.token() > before, "{:?} after {before:?}", guard.token());
    }
    // New locks work too, in the slots of all nodes.
    let others: Vec<_> = (0..100).map(|n| format!("s{n}")).collect();
    within("others can be had", lock_all(&client, &others)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn requests_move_from_a_hung_master_to_its_successor() {
    let cluster = Cluster::start().unwrap();
    let engine = open(&cluster.url()).await;
    let of_node = |node: &Server| {
        let served =
            |n: &u32| cluster.master_of(slot_of(&cluster, &format!("r{n}"))).unwrap().port() == node.port();
        format!("r{}", (0..).find(served).unwrap())
    };
    // The replica of the master at index `n` is at index `n + 3`.
    let (old, new) = (&cluster.nodes()[1], &cluster.nodes()[4]);
    let (here, there) = (of_node(old), of_node(&cluster.nodes()[0]));
    let before = next_token(&engine, &here, 1).await;
    next_token(&engine, &there, 1).await;
    old.pause().unwrap();
    let paused = BootClock.now();
    let error = within("a request ends", engine.try_join(claim(&here, 2))).await.unwrap_err();
    measured("until a request to the node that hangs failed", paused);
    let began = BootClock.now();
    within(
        "the others can be had over a new connection",
        until_granted(&open(&cluster.url()).await, &there, 5),
    )
    .await;
    engine.release(&key(&there, 5)).await;
    measured("to connect while a node hangs", began);
    assert!(error.is_transient(), "{error}");
    until("the replica has taken over", async || new.ask("ROLE").list()[0].text() == "master").await;
    measured("until the take-over", paused);
    let after = until_granted(&engine, &here, 3).await;
    measured("until the new master granted", paused);
    assert!(after > before);
    until_granted(&engine, &there, 2).await;
    old.resume().unwrap();
    engine.release(&key(&here, 3)).await;
    assert!(next_token(&engine, &here, 4).await > after);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn the_error_names_a_dead_master_as_a_cause() {
    let cluster = Cluster::start().unwrap();
    for node in cluster.nodes() {
        node.ask("CONFIG SET cluster-replica-no-failover yes");
        // Without this, the other nodes would soon refuse all requests with `CLUSTERDOWN`.
        node.ask("CONFIG SET cluster-require-full-coverage no");
    }
    let engine = open(&cluster.url()).await;
    cluster.kill_master(slot_of(&cluster, "r")).unwrap();
    until("the others still point to it", async || {
        let error = engine.try_join(claim("r", 1)).await.unwrap_err();
        assert!(error.is_transient(), "{error}");
        error.to_string().contains("its master is down")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_node_that_may_evict_any_key_is_refused_or_gets_a_warning() {
    let cluster = Cluster::start().unwrap();
    assert_eq!(open(&cluster.url()).await.info().warnings, [""; 0]);
    let slot = slot_of(&cluster, "r");
    let node = cluster.master_of(slot).unwrap();
    node.ask("CONFIG SET maxmemory-policy allkeys-lru");
    node.ask("CONFIG SET maxmemory 100mb");
    assert!(refused(&cluster.url()).await.contains(&format!("the node {} evicts", node.addr())));
    let engine = open(&format!("{}?allow_eviction=true", cluster.url())).await;
    let [warning] = &engine.info().warnings[..] else { panic!("{:?}", engine.info().warnings) };
    let says = format!(
        "exclusion at risk: the node {} evicts keys when its memory is full (maxmemory-policy allkeys-lru)",
        node.addr()
    );
    assert!(warning.starts_with(&says), "{warning}");
    let findings = Findings::of_new(&engine).await;
    findings.has("eviction", Severity::Unsafe, &says).has("clock", Severity::Fine, &node.addr().to_string());
    findings.passes(&["limits", "lock-space", "rights"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_cluster_accepts_only_the_right_password() {
    let nodes = Server::builder().password("secret").option("masterauth", "secret");
    let cluster = Cluster::start_with(&nodes).unwrap();
    let ours = cluster.url().replace("://", "://:secret@");
    let engine = open(&ours).await;
    // Uses enough locks to cover the slots of all nodes.
    for id in 1..20 {
        next_token(&engine, &format!("r{id}"), id).await;
    }
    for url in [cluster.url(), ours.replace("secret", "wrong")] {
        let error = try_open(&url).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Denied, "{url}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn locks_work_with_the_minimal_acl() {
    let rights = format!("on >secret {}", rights("~lock:*"));
    let cluster = Cluster::start_with(&Server::builder().user("locks", &rights)).unwrap();
    let url = cluster.url().replace("://", "://locks:secret@");
    works(&url).await;
    assert_eq!(open(&url).await.info().warnings, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn locks_work_in_an_encrypted_cluster() {
    let cluster = Cluster::start_with(&Server::builder().tls().unwrap()).unwrap();
    let ca = cluster.nodes()[0].certificates().unwrap().authority();
    let url = format!("{}?tls=true&ca={}", cluster.url(), ca.display());
    let (holder, waiter) = (open(&url).await, open(&url).await);
    // Uses enough locks to cover the slots of all nodes.
    for id in 1..20 {
        let resource = format!("r{id}");
        let before = token(&holder.join_one(claim(&resource, id)).await);
        assert_eq!(ahead(&waiter.join_one(claim(&resource, 100 + id)).await), 1);
        let mut hints = waiter.watch(&key(&resource, 100 + id));
        assert_eq!(within("it is subscribed", hints.next()).await, Some(Hint::Look));
        holder.release(&key(&resource, id)).await;
        assert_eq!(within("it is told", hints.next()).await, Some(Hint::Look));
        assert!(token(&waiter.look(&key(&resource, 100 + id)).await) > before);
    }
    let error = try_open(&format!("{}?tls=true", cluster.url())).await.unwrap_err();
    assert!(error.to_string().contains("`ca=FILE`"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn tls_mode_and_bare_password_apply_to_every_node() {
    let server = Server::builder().password("hunter2").option("masterauth", "hunter2");
    let cluster = Cluster::start_with(&server.self_signed_tls().unwrap()).unwrap();
    let node = &cluster.nodes()[0];
    let ca = node.certificates().unwrap().authority();
    for tls in ["sslmode=no-verify".to_owned(), format!("sslmode=verify-ca&ca={}", ca.display())] {
        // Listing asks every master.
        works(&format!("redis+cluster://hunter2@{}?{tls}", node.addr())).await;
    }
    // The nodes announce IP addresses, and their certificate has only this name.
    works(&format!("rediss+cluster://hunter2@localhost:{}?ca={}", node.port(), ca.display())).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn unusable_seeds_are_skipped_before_the_timeout() {
    let cluster = Cluster::start().unwrap();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let not_a_node = Server::start().unwrap();
    let seeds = format!("://{},{},", silent.local_addr().unwrap(), not_a_node.addr());
    within("locks work", works(&format!("{}?timeout=1h", cluster.url().replace("://", &seeds)))).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_listing_fails_if_a_slot_or_node_is_missing() {
    let nodes = Server::builder().option("cluster-require-full-coverage", "no");
    let cluster = Cluster::start_with(&nodes.option("cluster-replica-no-failover", "yes")).unwrap();
    let engine = open(&cluster.url()).await;
    token(&engine.join_one(claim("r", 1)).await);
    let slot = slot_of(&cluster, "r");
    let list = async || engine.inspect(Query { limit: 10, ..Query::default() }, None).await;
    let dead = cluster.kill_master(slot).unwrap();
    assert!(list().await.unwrap_err().is_transient());
    // An operator removes the dead master, and its slots have no owner.
    let nodes = cluster.nodes().iter().filter(|node| node.port() != dead.port());
    for node in nodes {
        let known = node.ask("CLUSTER NODES");
        let line = known.text().lines().find(|line| line.contains(&format!(":{}@", dead.port()))).unwrap();
        let range = line.rsplit(' ').next().unwrap().replace('-', " ");
        node.ask(&format!("CLUSTER DELSLOTSRANGE {range}"));
    }
    until("the missing slots are named", async || {
        list().await.unwrap_err().to_string().contains("of the 16384")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_full_cluster_renews_and_releases() {
    let cluster = Cluster::start().unwrap();
    let engine = open(&cluster.url()).await;
    let claims = [claim("alone", 1), share("permits", 2, (1, 2)), share("permits", 3, (1, 2))];
    for claim in &claims {
        token(&engine.join_one(claim).await);
    }
    for node in cluster.nodes() {
        node.ask("CONFIG SET maxmemory 1");
    }
    for claim in &claims {
        token(&engine.look(claim).await);
        engine.release(claim).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn the_setting_moves_with_its_slot() {
    let cluster = Cluster::start().unwrap();
    let url = format!("{}?timeout=60s", cluster.url());
    let (one, two, apart) = (open(&url).await, open(&url).await, open(&format!("{url}&prefix=b:")).await);
    is_a_register_of_the_lock_space(&one, &two, &apart).await;
    let slot = cluster.slot_of("leasehold:{set}").unwrap();
    cluster.move_slot(slot, cluster.other_master(slot).unwrap()).unwrap();
    assert_eq!(apart.setting(None).await.unwrap().as_deref(), Some("apart"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn seeds_of_two_clusters_are_unsafe() {
    let (one, two) = (Cluster::start().unwrap(), Cluster::start().unwrap());
    let engine = open(&format!("{},{}?timeout=60s", one.url(), two.nodes()[0].addr())).await;
    Findings::of_new(&engine).await.has("lock-space", Severity::Unsafe, "different clusters");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_release_resent_by_redis_rs_reports_no_loss() {
    let cluster = Cluster::start_divisible(&Server::builder(), 1).unwrap();
    let engine = open(&cluster.url()).await;
    // This also loads the scripts, so that the next release is applied at its first attempt.
    token(&engine.join_one(claim("r", 1)).await);
    let master = cluster.master_of(slot_of(&cluster, "r")).unwrap();
    master.ask("DEL lock:r");
    assert_eq!(engine.leave(&[claim("r", 1).into_leave()]).await.remove(0).unwrap(), Left::Missing);

    token(&engine.join_one(claim("r", 2)).await);
    let nth = cluster.nodes().iter().position(|node| node.addr() == master.addr()).unwrap();
    let proxy = &cluster.network().proxies()[nth];
    proxy.spare_new();
    proxy.drop_way(Way::ToClient);
    let release = tokio::spawn(engine.leave(&[claim("r", 2).into_leave()]));
    until("the release is applied", async || master.ask("EXISTS lock:r").int() == 0).await;
    proxy.reset();
    assert_eq!(within("it is repeated", release).await.unwrap().remove(0).unwrap(), Left::Done);
}

/// redis-rs passes on the failure of its first connection only as text.
#[tokio::test]
async fn a_callback_that_fails_after_the_seed_has_answered_is_named_as_the_cause() {
    let server = Server::builder().option("cluster-enabled", "yes").password("old").start().unwrap();
    server.command(["CLUSTER", "ADDSLOTS", "0"]).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = EngineUrl::parse(&format!("redis+cluster://{}", listener.local_addr().unwrap())).unwrap();
    // The password changes between the check of the seed and the cluster client's first connection.
    let relay = async {
        for nth in 0.. {
            let (mut client, _) = listener.accept().await.unwrap();
            if nth == 1 {
                server.command(["CONFIG", "SET", "requirepass", "new"]).unwrap();
            }
            let mut node = TcpStream::connect(server.addr()).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut node).await });
        }
    };
    let is_first = AtomicBool::new(true);
    let callback = Credentials::callback(move || {
        let is_first = is_first.swap(false, Ordering::Relaxed);
        async move { is_first.then(|| "old".to_owned()).ok_or("the vault's certificate has expired") }
    });
    let config = Config::from_url(url.with_credentials(callback)).unwrap();
    let error = tokio::select! {
        opened = Redis::open(config, Env::system()) => opened.unwrap_err(),
        () = relay => unreachable!(),
    };
    assert!(error.is_transient() && error.to_string().starts_with(CALLBACK_FAILED), "{error:?}");
}
