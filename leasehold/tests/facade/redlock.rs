//! Redlock over real servers.
#![cfg(feature = "redlock")]

use std::time::Duration;

use leasehold::examine::Severity::{Unknown, Unsafe, Warning};
use leasehold::{Durability, ErrorKind, IfFree, Query};
use leasehold_testkit::crash::{DELETE_ALL, a_lost_hold_is_fenced};
use leasehold_testkit::events::{until, within};
use leasehold_testkit::findings::Findings;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::{Redis, url_of};
use leasehold_testkit::setting::swap;

/// The machine may be too busy for a node to answer as fast as it has to otherwise.
fn url_of_all(nodes: &[Redis]) -> String {
    format!("{}?node_timeout=2s", url_of("redlock", nodes))
}

fn five() -> Vec<Redis> {
    Redis::builder().start_many(5).expect("five servers start")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_may_be_down_and_tokens_rise() {
    let nodes = five();
    let url = url_of_all(&nodes);
    let (one, two) = (leasehold::connect(&url).await.unwrap(), leasehold::connect(&url).await.unwrap());
    let first = one.mutex("m").unwrap().lock().await.unwrap();
    assert!(two.mutex("m").unwrap().try_lock().await.if_free().unwrap().is_none());
    nodes[0].kill().unwrap();
    nodes[3].kill().unwrap();
    assert!(first.is_valid());
    let mut tokens = vec![first.token()];
    first.release().await.unwrap();
    let second = two.mutex("m").unwrap().lock().await.unwrap();
    tokens.push(second.token());
    // Two other nodes go, and the first two come back without their data: only one node remembers.
    second.release().await.unwrap();
    nodes[0].restart().unwrap();
    nodes[3].restart().unwrap();
    nodes[1].kill().unwrap();
    let third = one.mutex("m").unwrap().lock().await.unwrap();
    nodes[1].restart().unwrap();
    assert!(third.is_valid());
    // A client that connects while a node is down.
    nodes[2].kill().unwrap();
    let late = leasehold::connect(&url).await.unwrap();
    let waiting = tokio::spawn(async move { late.mutex("m").unwrap().lock().await.unwrap().token() });
    tokens.push(third.token());
    third.release().await.unwrap();
    tokens.push(waiting.await.unwrap());
    assert!(tokens.is_sorted_by(|before, after| before < after), "{tokens:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_a_majority_loses_its_data_two_hold_and_a_fence_refuses_the_first() {
    let nodes = five();
    let url = url_of_all(&nodes);
    let client = async || leasehold::connect(&url).ttl(Duration::from_secs(3600)).await.unwrap();
    a_lost_hold_is_fenced(&client().await, &client().await, || {
        for node in &nodes[..3] {
            node.command(["EVAL", DELETE_ALL, "0"]).unwrap();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_lost_a_hold_in_a_restart_abstains() {
    let nodes = Redis::builder().start_many(3).unwrap();
    let connect =
        async || leasehold::connect(&url_of_all(&nodes)).ttl(Duration::from_secs(3600)).await.unwrap();
    let has = |node: &Redis, key| node.command(["EXISTS", key]).unwrap().int() == 1;
    let holder = connect().await;
    // The first lock loads the scripts, so that all nodes answer the second one at about the same time.
    holder.mutex("m").unwrap().lock().await.unwrap().release().await.unwrap();
    let guard = holder.mutex("m").unwrap().lock().await.unwrap();
    until("all nodes have it", async || nodes.iter().all(|node| has(node, "lock:m"))).await;
    nodes[0].restart().unwrap();
    until("the node is paused", async || has(&nodes[0], "leasehold:{off}:lock:")).await;
    let free = connect().await.mutex("free").unwrap().try_lock().await.if_free().unwrap();
    assert!(free.is_some() && guard.is_valid() && !has(&nodes[0], "lock:free"));
    nodes[1].restart().unwrap();
    within("the holder learns of its loss", guard.lost()).await;
    let other = connect().await.mutex("m").unwrap().lock_within(Duration::from_millis(300)).await.if_free();
    assert!(!matches!(other, Ok(Some(_))));
}

/// Both must take the same token then, though each answer takes its time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_waits_is_let_in_by_a_bare_majority() {
    let nodes = Redis::builder().start_many(3).unwrap();
    let proxies: Vec<_> = nodes.iter().map(|node| Proxy::before(node.addr(), 1).unwrap()).collect();
    proxies.iter().for_each(|proxy| proxy.delay(Duration::from_millis(5), Duration::ZERO));
    let addresses: Vec<_> = proxies.iter().map(|proxy| proxy.addr().to_string()).collect();
    let url = format!("redlock://{}?node_timeout=2s", addresses.join(","));
    let (one, two) = (leasehold::connect(&url).await.unwrap(), leasehold::connect(&url).await.unwrap());
    let first = one.mutex("m").unwrap().lock().await.unwrap();
    nodes[2].kill().unwrap();
    let waiting = tokio::spawn(async move { two.mutex("m").unwrap().lock().await.unwrap().token() });
    until("one waits", async || {
        let page = one.inspect(Query { limit: 10, ..Query::default() }).await.unwrap();
        page.queues.iter().any(|queue| queue.claims.len() == 2)
    })
    .await;
    let before = first.token();
    first.release().await.unwrap();
    assert!(within("it is let in", waiting).await.unwrap() > before);
}

/// How many scripts a node has run.
fn scripts_run(node: &Redis) -> u64 {
    let said = node.command(["INFO", "commandstats"]).unwrap();
    let calls = said.text().lines().find_map(|line| line.strip_prefix("cmdstat_evalsha:calls="));
    calls.map_or(0, |calls| calls.split(',').next().unwrap().parse().unwrap())
}

/// Also by a process that has never locked there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_that_nobody_else_wants_is_one_round_trip() {
    let nodes = five();
    let url = url_of_all(&nodes);
    let locks = leasehold::connect(&url).await.unwrap();
    // The first has each node learn the scripts.
    let scripts = async |name: &str| {
        let before = scripts_run(&nodes[0]);
        let guard = locks.mutex(name).unwrap().lock().await.unwrap();
        let run = scripts_run(&nodes[0]) - before;
        guard.release().await.unwrap();
        run
    };
    scripts("first").await;
    // A busy machine may take longer than a proposal is ahead.
    let mut runs = Vec::new();
    while runs.last() != Some(&1) {
        assert!(runs.len() < 50, "{runs:?}");
        runs.push(scripts(&format!("lock {}", runs.len())).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_may_be_asked_one_by_one() {
    let nodes = five();
    let url = format!("{}&ask=one-by-one", url_of_all(&nodes));
    let (one, two) = (leasehold::connect(&url).await.unwrap(), leasehold::connect(&url).await.unwrap());
    let first = one.mutex("m").unwrap().lock().await.unwrap();
    assert!(two.mutex("m").unwrap().try_lock().await.if_free().unwrap().is_none());
    nodes[0].kill().unwrap();
    let first_token = first.token();
    first.release().await.unwrap();
    let second = two.mutex("m").unwrap().lock().await.unwrap();
    assert!(second.token() > first_token);
    let error = leasehold::connect(&url.replace("one-by-one", "in-turn")).await.unwrap_err();
    assert_eq!(error.to_string(), "unknown order `in-turn`; use `ask=together` or `ask=one-by-one`");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_take_turns_and_nothing_is_left() {
    let nodes = five();
    let url = url_of_all(&nodes);
    let counter = std::sync::Arc::new(std::sync::atomic::AtomicU64::new(0));
    let mut tasks = Vec::new();
    for _ in 0..4 {
        let (locks, counter) = (leasehold::connect(&url).await.unwrap(), counter.clone());
        tasks.push(tokio::spawn(async move {
            let mut last = None;
            for _ in 0..10 {
                let guard = locks.mutex("m").unwrap().lock().await.unwrap();
                let seen = counter.load(std::sync::atomic::Ordering::SeqCst);
                tokio::task::yield_now().await;
                counter.store(seen + 1, std::sync::atomic::Ordering::SeqCst);
                assert!(last < Some(guard.token()), "{last:?} then {:?}", guard.token());
                last = Some(guard.token());
                guard.release().await.unwrap();
            }
            locks.shutdown(Duration::from_secs(10)).await.unwrap();
        }));
    }
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(counter.load(std::sync::atomic::Ordering::SeqCst), 40, "nothing was lost");
    let page = leasehold::connect(&url)
        .await
        .unwrap()
        .inspect(Query { limit: 10, ..Query::default() })
        .await
        .unwrap();
    assert_eq!(page.queues, []);
}

/// As `leasehold run --no-wait` does. What it has joined in vain would keep the next ones out.
#[test]
fn a_process_that_finds_it_busy_and_ends_leaves_nothing_behind() {
    let nodes = five();
    // A node that is given up for its silence is not waited for.
    let url = format!("{}?node_timeout=60s&timeout=60s", url_of("redlock", &nodes));
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let stays = runtime();
    let locks = stays.block_on(async { leasehold::connect(&url).await }).unwrap();
    let _held = stays.block_on(async { locks.mutex("m").unwrap().lock().await }).unwrap();
    let claims_at = async |node: &Redis| {
        let node = leasehold::connect(&node.url()).await.unwrap();
        let page = node.inspect(Query { limit: 10, ..Query::default() }).await.unwrap();
        page.queues.into_iter().flat_map(|queue| queue.claims).collect::<Vec<_>>()
    };
    for node in &nodes {
        stays.block_on(until("all nodes have the holder", async || claims_at(node).await.len() == 1));
    }
    for _ in 0..5 {
        for node in &nodes {
            // Each request is then sent twice, and the second time only if somebody still waits for its answer.
            node.command(["SCRIPT", "FLUSH"]).unwrap();
        }
        runtime().block_on(async {
            let locks = leasehold::connect(&url).await.unwrap();
            assert!(locks.mutex("m").unwrap().try_lock().await.if_free().unwrap().is_none());
            locks.shutdown(Duration::from_secs(10)).await.unwrap();
        });
        for node in &nodes {
            let claims = stays.block_on(claims_at(node));
            assert_eq!(claims.len(), 1, "{claims:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_gets_the_tls_mode_and_the_warning_appears_once() {
    let nodes = Redis::builder().durable().self_signed_tls().unwrap().start_many(3).unwrap();
    let locks = leasehold::connect(&format!("{}&sslmode=no-verify", url_of_all(&nodes))).await.unwrap();
    locks.mutex("m").unwrap().lock().await.unwrap().release().await.unwrap();
    let [warning] = &locks.info().findings[..] else { panic!("{:?}", locks.info()) };
    assert_eq!(warning.message, leasehold_core::tls::Options::NO_VERIFY_WARNING);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_nodes_need_not_tell_about_themselves() {
    let nodes = five();
    for node in &nodes {
        node.command(["ACL", "SETUSER", "default", "-info"]).unwrap();
    }
    let locks = leasehold::connect(&url_of_all(&nodes)).await.unwrap();
    locks.mutex("m").unwrap().lock().await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_makes_no_redlock_says_what_to_do() {
    let nodes = Redis::builder().start_many(4).unwrap();
    let said = |url: String| async move {
        let error = leasehold::connect(&url).await.unwrap_err();
        (error.kind(), error.to_string())
    };
    let (kind, text) = said(url_of_all(&nodes[..2])).await;
    assert_eq!(kind, ErrorKind::InvalidInput);
    assert!(text.contains("3"), "{text}");
    let port = nodes[0].port();
    let twice = format!("redlock://127.0.0.1:{port},localhost:{port},127.0.0.1:{}", nodes[1].port());
    let (kind, text) = said(twice).await;
    assert_eq!(kind, ErrorKind::InvalidInput);
    assert!(text.contains("same server"), "{text}");
    let locks = leasehold::connect(&url_of_all(&nodes)).await.unwrap();
    for doubt in ["4 nodes", "appendonly"] {
        let warnings = &locks.info().warnings;
        assert_eq!(warnings.iter().filter(|w| w.contains(doubt)).count(), 1, "{warnings:?}");
    }
    let refused = locks.semaphore("s", 2).unwrap().acquire().await.unwrap_err();
    assert!(refused.to_string().contains("majority"), "{refused}");
    nodes[0].kill().unwrap();
    nodes[1].kill().unwrap();
    let (kind, text) = said(url_of_all(&nodes)).await;
    assert_eq!(kind, ErrorKind::Unavailable, "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writable_replica_has_no_vote() {
    let nodes = Redis::builder().option("replica-read-only", "no").start_many(3).unwrap();
    let locks = leasehold::connect(&url_of_all(&nodes)).await.unwrap();
    for node in &nodes[1..] {
        node.command(["REPLICAOF", "127.0.0.1", "0"]).unwrap();
    }
    let listed = locks.inspect(Query::default()).await;
    let connected = leasehold::connect(&url_of_all(&nodes)).await;
    for error in [listed.unwrap_err(), connected.unwrap_err()] {
        assert!(error.to_string().contains("replica"), "{error}");
    }
    assert!(locks.mutex("m").unwrap().try_lock().await.if_free().is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_do_not_flush_or_cannot_be_checked_get_a_warning() {
    let nodes = Redis::builder().durable().start_many(3).unwrap();
    let info = async || leasehold::connect(&url_of_all(&nodes)).await.unwrap().info().clone();
    let durable = info().await;
    assert_eq!((durable.durability, durable.warnings), (Durability::Quorum, vec![]));
    nodes[0].command(["CONFIG", "SET", "appendfsync", "everysec"]).unwrap();
    nodes[1].kill().unwrap();
    let doubtful = info().await;
    let [flush, down] = &doubtful.warnings[..] else { panic!("{doubtful:?}") };
    assert!(flush.contains("appendfsync everysec") && down.contains("Connection refused"), "{doubtful:?}");
    assert_eq!(doubtful.durability, Durability::Volatile);
    nodes[2].kill().unwrap();
    let error = leasehold::connect(&url_of_all(&nodes)).await.unwrap_err();
    assert!(error.to_string().contains("Connection refused"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hold_that_may_be_on_an_unreadable_node_is_not_shown_as_free() {
    let nodes = Redis::builder().start_many(3).unwrap();
    let locks = leasehold::connect(&url_of_all(&nodes)).ttl(Duration::from_secs(3600)).await.unwrap();
    let _held = locks.mutex("m").unwrap().lock().await.unwrap();
    for node in &nodes {
        until("the node has it", async || node.command(["EXISTS", "lock:m"]).unwrap().int() == 1).await;
    }
    nodes[0].command(["FLUSHALL"]).unwrap();
    nodes[1].command(["ACL", "SETUSER", "default", "-scan"]).unwrap();
    let error = locks.inspect(Query { limit: 10, ..Query::default() }).await.unwrap_err();
    assert!(error.to_string().contains("`m` is held") && error.to_string().contains("'scan'"), "{error}");
}

/// A proxy can switch to a server with an older counter without closing the client's connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_rise_when_the_counters_go_back_behind_open_connections() {
    let nodes = Redis::builder().start_many(3).unwrap();
    let url = url_of_all(&nodes);
    let (one, two) = (leasehold::connect(&url).await.unwrap(), leasehold::connect(&url).await.unwrap());
    let next = async |locks: &leasehold::Client| {
        let guard = locks.mutex("m").unwrap().lock().await.unwrap();
        let token = guard.token();
        guard.release().await.unwrap();
        token
    };
    let older = (next(&one).await.get() - 1000).to_string();
    let last = next(&two).await;
    for node in &nodes {
        for counter in node.command(["KEYS", "leasehold:{???}"]).unwrap().list() {
            node.command(["SET", counter.text(), &older]).unwrap();
        }
    }
    assert!(next(&one).await > last);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn findings_name_their_nodes() {
    let nodes = Redis::builder().durable().start_many(3).unwrap();
    let url = format!("{}&ask=one-by-one&timeout=60s&allow_eviction=true", url_of_all(&nodes));
    let examine = async || Findings::of(&**leasehold::connect(&url).await.unwrap().engine()).await;
    examine().await.passes(&[
        "clock",
        "eviction",
        "limits",
        "lock-space",
        "persistence",
        "replication",
        "rights",
    ]);
    for node in &nodes[..2] {
        node.command(["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]).unwrap();
        node.command(["CONFIG", "SET", "maxmemory", "100mb"]).unwrap();
    }
    let refusal = leasehold::connect(&url_of_all(&nodes)).await.unwrap_err();
    assert!(refusal.to_string().contains("`allow_eviction=true`"), "{refusal}");
    nodes[2].kill().unwrap();
    let [first, second, down] = [0, 1, 2].map(|nth| nodes[nth].addr());
    let findings = examine().await;
    findings.has("eviction", Unsafe, &format!("{first}, {second}: the server evicts"));
    findings.has("replication", Warning, &format!("{down}: the node has no vote")).has(
        "replication",
        Warning,
        "2 of 3",
    );
    findings.has("lock-space", Unknown, &down.to_string());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quorum_stores_no_setting() {
    let nodes = Redis::builder().start_many(3).unwrap();
    let locks = leasehold::connect(&url_of_all(&nodes)).await.unwrap();
    assert_eq!(locks.engine().setting(swap(None, "v")).await.unwrap_err().kind(), ErrorKind::Unsupported);
    assert_eq!(locks.engine().setting(None).await.unwrap(), None);
}
