//! Redlock over real servers.
#![cfg(feature = "redlock")]

use std::time::Duration;

use leasehold::{ErrorKind, Query};
use leasehold_testkit::crash::a_lost_hold_is_fenced;
use leasehold_testkit::events::{until, within};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::{Redis, url_of};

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
    assert!(two.mutex("m").unwrap().try_lock().await.unwrap().is_none());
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
            node.command(["FLUSHALL"]).unwrap();
        }
    })
    .await;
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
    assert!(two.mutex("m").unwrap().try_lock().await.unwrap().is_none());
    nodes[0].kill().unwrap();
    let first_token = first.token();
    first.release().await.unwrap();
    let second = two.mutex("m").unwrap().lock().await.unwrap();
    assert!(second.token() > first_token);
    let error = leasehold::connect(&url.replace("one-by-one", "in-turn")).await.unwrap_err();
    assert_eq!(error.to_string(), "nodes cannot be asked `in-turn`; write together or one-by-one");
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
            assert!(locks.mutex("m").unwrap().try_lock().await.unwrap().is_none());
            locks.shutdown(Duration::from_secs(10)).await.unwrap();
        });
        for node in &nodes {
            let claims = stays.block_on(claims_at(node));
            assert_eq!(claims.len(), 1, "{claims:?}");
        }
    }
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
