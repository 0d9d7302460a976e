//! Short-lived callers after the crash of a holder or of the engine.

use std::time::Duration;

use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::kubernetes::{Kubernetes, NAMESPACE, leases};
use leasehold_testkit::redis::Redis;
use leasehold_testkit::s3::{Kind, S3};
use serde_json::{Value, json};

use crate::support::{BOUND, Running, World};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

fn poll(what: &str, is_done: impl Fn() -> bool) {
    let polls = 0..BOUND.as_millis() / POLL_INTERVAL.as_millis();
    assert!(polls.inspect(|_| std::thread::sleep(POLL_INTERVAL)).any(|_| is_done()), "{what}");
}

/// Kills a run of the job `job`, and waits until its claim looks dead.
fn crash(world: &World, url: &str) {
    let mut steps = world.fifo("steps");
    let holder = world
        .run(&["--engine", url, "--ttl", "6s", "--once-for", "v1", "job"], "echo in > steps; exec sleep 600");
    assert_eq!(steps.line(), "in");
    drop(holder);
    poll("the holder looks dead", || world.ran(&["--engine", url, "show", "job"]).out.contains("looks dead"));
}

fn a_killed_job_and_a_minimum_hold_end(url: &str) {
    let world = World::new();
    let ran_on =
        |url: &str, line: &str| world.ran(&[vec!["--engine", url], line.split(' ').collect()].concat());
    let ran = |line: &str| ran_on(url, line);
    assert_eq!(ran("run -n --at-least 2s spaced true").code(), 0);

    crash(&world, url);
    assert!(ran("ls").out.contains("looks dead"));
    let shown: Value = serde_json::from_str(&ran("show --json job").out).unwrap();
    assert!(
        shown["holders"][0]["looks_dead"] == true && shown["holders"][0]["ttl_left_ms"].is_u64(),
        "{shown}"
    );
    assert!(!ran("history job").out.contains("running"));
    assert_eq!(ran("leader job").code(), 3);

    let retry = "run -q -n --once-for v1 job echo done";
    let strict = ran_on(&format!("{url}&strict_timeout=true"), retry);
    assert!(strict.code() == 75 && strict.err.contains("that TTL and another 5m"), "{strict:?}");
    let ended = ran(retry);
    assert!(ended.out == "done\n" && ended.err.contains("looks dead; watching it"), "{ended:?}");

    let spaced = ran("run -q -n --at-least 2s spaced true");
    assert_eq!((spaced.code(), &*spaced.err), (0, ""));
}

#[test]
#[ignore = "long: waits for two TTLs"]
fn dynamodb() {
    a_killed_job_and_a_minimum_hold_end(&DynamoDb::start().unwrap().url());
}

#[test]
#[ignore = "long: needs kube-apiserver"]
fn kubernetes() {
    a_killed_job_and_a_minimum_hold_end(&Kubernetes::start().unwrap().url());
}

#[test]
#[ignore = "long: needs MinIO"]
fn s3() {
    a_killed_job_and_a_minimum_hold_end(&S3::start_kind(Kind::Minio).unwrap().engine_url());
}

#[test]
#[ignore = "long: waits for a minute"]
fn a_waiter_gives_up_on_a_redis_that_has_gone_and_a_candidate_does_not() {
    let (world, server) = (World::new(), Redis::start().unwrap());
    let (url, mut steps) = (server.url(), world.fifo("steps"));
    let holder = world.run(&["--engine", &url, "job"], "echo in > steps; exec sleep 600");
    assert_eq!(steps.line(), "in");
    let mut candidate =
        Running::start(world.leasehold(&["elect", "-v", "--address", "a", "--engine", &url, "job", "true"]));
    candidate.says("queued for");
    let mut waiter = world.run(&["--engine", &url, "job"], "true");
    waiter.says("ahead in the queue");
    drop(server);
    assert_eq!(holder.end().code(), 76);
    let ended = waiter.end();
    assert!(ended.code() == 69 && ended.err.contains("unavailable for 1 min"), "{ended:?}");
    candidate.signal(nix::sys::signal::Signal::SIGKILL);
    assert_eq!(candidate.end().status.code(), None);
}

#[test]
#[ignore = "long: needs kube-apiserver"]
fn kubernetes_leases_that_client_go_has_left_are_taken_over() {
    let (world, cluster) = (World::new(), Kubernetes::start().unwrap());
    for name in ["watched", "observed"] {
        let spec = json!({"holderIdentity": "old-pod", "leaseDurationSeconds": 1, "renewTime": "2025-01-01T00:00:00.000000Z"});
        let lease = json!({"metadata": {"name": name}, "spec": spec});
        assert_eq!(cluster.api("POST", &leases(NAMESPACE), &lease.to_string()).unwrap().status, 201);
    }
    let run = |options, name| {
        world.ran(&["--engine", &(cluster.url() + options), "run", "-n", name, "true"]).code()
    };
    assert_eq!(run("", "watched"), 0);
    let with_margin = || run("&takeover_margin=1s&strict_timeout=true", "observed");
    assert_eq!(with_margin(), 75, "`renewTime` alone has expired the hold");
    poll("a later try takes over", || with_margin() == 0);
}

#[cfg(feature = "server")]
#[test]
#[ignore = "long: waits for two TTLs"]
fn a_service_that_has_not_seen_the_crash_takes_over_on_dynamodb() {
    let (world, server) = (World::new(), DynamoDb::start().unwrap());
    crash(&world, &server.url());
    let service = crate::service::Service::start(&world, &["--engine", &server.url()]);
    let ended = world.run(&["--engine", &service.url(), "-n", "--once-for", "v1", "job"], "echo done").end();
    assert!(ended.out == "done\n" && ended.err.contains("looks dead; watching it"), "{ended:?}");
}
