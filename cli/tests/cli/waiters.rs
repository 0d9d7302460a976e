//! Thirty processes wait for one lock, on the engines where waiters and the holder write the same record.
//!
//! These tests run alone, because thirty waiters need the CPU to renew.

use std::time::Duration;

use leasehold_testkit::kubernetes::Kubernetes;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::s3::{Kind, S3};
use serde_json::Value;

use crate::support::{Running, World};

const WAITERS: usize = 30;
const TTL: Duration = Duration::from_secs(10);

/// All waiters arrive at once. They must be served in the order of the queue, and no holder may lose the lock.
fn all_are_served(url: &str) {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let ttl = format!("{}s", TTL.as_secs());
    let start = |name: &str, work: &str| {
        let script = format!("mkdir held && echo {name} $LEASEHOLD_TOKEN > steps && {work} && rmdir held");
        world.run(&["--engine", url, "--ttl", &ttl, "--payload", name, "job"], &script)
    };
    let mut next_holder = || {
        let line = steps.line();
        let (name, token) = line.split_once(' ').unwrap();
        (name.to_owned(), token.parse::<u64>().unwrap())
    };
    let first = start("first", "read go < gate");
    let (_, mut last_token) = next_holder();
    // Every tenth holds for long enough to need a renewal.
    let work = |n: usize| if n.is_multiple_of(10) { "sleep 4" } else { "true" };
    let mut waiters: Vec<Running> = (0..WAITERS).map(|n| start(&n.to_string(), work(n))).collect();
    for waiter in &mut waiters {
        waiter.says("waiting for `job`");
    }
    let queue = full_queue(&world, url);

    // Only renewals keep the first holder and the waiters alive for this long.
    std::thread::sleep(TTL * 3 / 2);
    gate.say("go");
    for expected in queue {
        let (name, token) = next_holder();
        assert_eq!(name, expected);
        assert!(token > last_token, "{token} after {last_token}");
        last_token = token;
    }
    for process in waiters.into_iter().chain([first]) {
        let ended = process.end();
        assert_eq!(ended.code(), 0, "{ended:?}");
    }
}

/// The waiters' names in the order of the queue, once all have joined it.
fn full_queue(world: &World, url: &str) -> Vec<String> {
    let mut names = Vec::new();
    for _ in 0..120 {
        let shown = world.ran(&["--engine", url, "show", "--json", "job"]);
        let shown: Value = serde_json::from_str(&shown.out).unwrap_or_else(|_| panic!("{shown:?}"));
        let waiting = shown["waiting"].as_array().unwrap();
        names = waiting.iter().map(|claim| claim["payload"].as_str().unwrap().to_owned()).collect();
        if names.len() == WAITERS {
            return names;
        }
        std::thread::sleep(Duration::from_millis(500));
    }
    panic!("only {names:?} have joined the queue");
}

#[test]
#[ignore = "long, alone: needs kube-apiserver"]
fn kubernetes() {
    all_are_served(&Kubernetes::start().unwrap().url());
}

#[test]
#[ignore = "long, alone: needs MinIO"]
fn s3() {
    let store = S3::start_kind(Kind::Minio).unwrap();
    let proxy = Proxy::before(store.addr(), 1).unwrap();
    // Each way, so 50 ms for a request.
    proxy.delay(Duration::from_millis(25), Duration::ZERO);
    all_are_served(&store.engine_url_at(proxy.addr()));
}

#[test]
#[ignore = "long, alone: needs MinIO"]
fn s3_holder_keeps_the_lock_while_a_crowd_joins_over_a_slow_link() {
    let store = S3::start_kind(Kind::Minio).unwrap();
    let proxy = Proxy::before(store.addr(), 1).unwrap();
    proxy.delay(Duration::from_millis(100), Duration::ZERO);
    let (world, url) = (World::new(), store.engine_url_at(proxy.addr()));
    let mut steps = world.fifo("steps");
    let start = |script| world.run(&["--engine", &url, "--ttl", "10s", "job"], script);
    let holder = start("echo held > steps; sleep 30");
    steps.line();
    let _waiters: Vec<Running> = (0..WAITERS).map(|_| start("true")).collect();
    let ended = holder.end();
    assert_eq!(ended.code(), 0, "{ended:?}");
}
