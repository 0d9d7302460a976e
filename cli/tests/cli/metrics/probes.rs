//! What the endpoint of `elect` answers to probes and scrapes.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use leasehold_testkit::events::until;
use leasehold_testkit::prometheus::Endpoint;
use leasehold_testkit::redis::Redis;
use nix::sys::signal::Signal;

use super::{LOST, value};
use crate::elect::elect;
use crate::support::{BOUND, Running, World};

const CHANGES: &str = "leasehold_election_leader_changes_total";
const LEADER: &str = "leasehold_leader{";

fn candidate(world: &World, options: &[&str], script: &str) -> (Running, Endpoint) {
    let endpoint = Endpoint::reserve().unwrap();
    let address = endpoint.addr().to_string();
    (elect(world, &[options, &["--metrics", &address]].concat(), &address, script), endpoint)
}

/// Sends a request as HAProxy does, without headers.
fn send(endpoint: &Endpoint, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(endpoint.addr()).unwrap();
    stream.set_read_timeout(Some(BOUND)).unwrap();
    stream.write_all(format!("{request} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
    stream
}

fn status(mut stream: TcpStream) -> u16 {
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.split(' ').nth(1).unwrap().parse().unwrap()
}

async fn await_leader_status(endpoint: &Endpoint, expected: u16) {
    until(&format!("/leader answers {expected}"), async || status(send(endpoint, "GET /leader")) == expected)
        .await;
}

#[tokio::test]
async fn only_a_leader_whose_command_runs_answers_200() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    // The command leaves a process behind, which keeps the term alive until the test ends it.
    let script = "trap '' TERM; sleep 600 & echo $! > steps; read go < gate";
    let (_a, first) = candidate(&world, &["--grace", "10m"], script);
    let left_behind = nix::unistd::Pid::from_raw(steps.line().parse().unwrap());
    let (mut b, second) = candidate(&world, &[], "exec sleep 600");
    b.says("waiting: ");
    await_leader_status(&first, 200).await;
    let _idle: Vec<_> = (0..200).map(|_| TcpStream::connect(first.addr()).unwrap()).collect();
    for method in ["GET", "HEAD", "OPTIONS"] {
        let statuses = [&first, &second].map(|endpoint| {
            ["/leader", "/healthz"].map(|path| status(send(endpoint, &format!("{method} {path}"))))
        });
        assert_eq!(statuses, [[200, 200], [503, 200]], "{method}");
    }

    gate.say("go");
    await_leader_status(&first, 503).await;
    assert_eq!(value(&first.scrape().unwrap(), &[LEADER]), Some(1));
    nix::sys::signal::kill(left_behind, Signal::SIGKILL).unwrap();
    await_leader_status(&second, 200).await;
    let metrics = second.scrape().unwrap();
    assert_eq!([LEADER, CHANGES, LOST].map(|name| value(&metrics, &[name])), [1, 1, 0].map(Some));
}

#[tokio::test]
#[ignore = "needs redis"]
async fn a_leader_that_cannot_renew_answers_503_after_a_pause_and_counts_one_loss() {
    let (world, redis) = (World::new(), Redis::start().unwrap());
    let mut steps = world.fifo("steps");
    let script = "trap 'echo stopped > steps; exit' TERM; echo up > steps; sleep 600 & wait";
    let (mut a, endpoint) = candidate(&world, &["-v", "--engine", &redis.url(), "--ttl", "6s"], script);
    assert_eq!(steps.line(), "up");
    await_leader_status(&endpoint, 200).await;
    assert_eq!(status(send(&endpoint, "GET /")), 200);
    redis.kill().unwrap();
    a.says("unless it is renewed");
    a.signal(Signal::SIGSTOP);
    assert_eq!(steps.line(), "stopped");
    let request = send(&endpoint, "GET /leader");
    a.signal(Signal::SIGCONT);
    assert_eq!(status(request), 503);
    a.says("standing again");
    let metrics = endpoint.scrape().unwrap();
    assert_eq!([LEADER, LOST, "leasehold_holds"].map(|name| value(&metrics, &[name])), [0, 1, 0].map(Some));
}

#[test]
fn the_probes_and_the_series_exist_while_the_engine_is_down() {
    let (world, closed) = (World::new(), Endpoint::reserve().unwrap());
    let url = format!("redis://{}", closed.addr());
    let routes = format!("routes = [{{ pattern = 'e', engine = 'cache' }}]\nengines.cache.url = '{url}'");
    fs::write(world.path("leasehold.toml"), routes).unwrap();
    for (options, engine) in [(["--engine", &url], "redis"), (["--config", "leasehold.toml"], "cache")] {
        let (mut a, endpoint) = candidate(&world, &options, "true");
        a.says("retrying");
        let paths = ["/healthz", "/leader", "/leaders", "/", "/metrics/"];
        assert_eq!(
            paths.map(|path| status(send(&endpoint, &format!("GET {path}")))),
            [200, 503, 404, 404, 200]
        );
        let (metrics, engine) = (endpoint.scrape().unwrap(), format!(r#"engine="{engine}""#));
        for name in
            [LEADER, CHANGES, LOST, "leasehold_at_risk_total", "leasehold_wait_duration_seconds_count"]
        {
            assert_eq!(value(&metrics, &[name, &engine]), Some(0), "{name} in {metrics}");
        }
        assert!(value(&metrics, &["leasehold_engine_failures_total", &engine]) > Some(0), "{metrics}");
    }
}
