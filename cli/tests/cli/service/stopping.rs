//! Stopping or killing the service never lets a second holder in.

use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use leasehold::{Env, Moment};
use leasehold_testkit::consul::Consul;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::redis::{Kind, Redis, Servers};
use leasehold_testkit::zookeeper::ZooKeeper;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::{Service, eventually, renewal, serve};
use crate::support::{Running, World, heard};

#[test]
fn holds_and_fencing_tokens_survive_every_kind_of_stop() {
    let world = World::new();
    let mut service = Service::start(&world, &[]);
    let mut last = service.hold("kept");
    let mut holds = vec![last.clone()];
    for signal in [Signal::SIGKILL, Signal::SIGTERM, Signal::SIGINT, Signal::SIGKILL] {
        let released = service.hold("released");
        assert!(released["token"].as_u64() > last["token"].as_u64(), "{released} after {last}");
        service.release(&released);
        holds.push(service.hold(&format!("held-{}", holds.len())));
        if signal == Signal::SIGKILL {
            service.process.signal(signal);
            service.process.end();
        } else {
            service.stop(signal);
        }
        service = Service::start(&world, &[]);
        for hold in &holds {
            assert_eq!(service.post("acquire", &json!({"name": hold["name"]})).0, 409, "{signal}: {hold}");
            assert_eq!(service.post("renew", hold).0, 200, "{signal}: {hold}");
        }
        assert_eq!(service.post("renew", &released).0, 410, "{signal}");
        last = released;
    }
}

#[test]
fn sighup_is_ignored_and_sigterm_answers_a_long_poll() {
    let world = World::new();
    let service = Service::start(&world, &[]);
    service.process.signal(Signal::SIGHUP);
    service.hold("job");
    thread::scope(|scope| {
        let wait = json!({"name": "job", "key": "k".repeat(32), "wait_ms": 25_000});
        let poll = scope.spawn({
            let service = &service;
            move || service.post("acquire", &wait)
        });
        eventually(|| service.get("/v1/locks").1["locks"][0]["waiters"][0].is_object());
        service.process.signal(Signal::SIGTERM);
        assert_eq!(poll.join().unwrap().0, 202);
    });
    // Had SIGHUP counted, SIGTERM would have been the second signal.
    assert_eq!(service.process.end().code(), 0);
}

#[test]
fn a_second_signal_does_not_wait_for_open_requests() {
    let world = World::new();
    let mut service = Service::start(&world, &[]);
    let mut slow = TcpStream::connect(&service.address).unwrap();
    let headers = "Content-Type: application/json\r\nContent-Length: 9\r\nExpect: 100-continue";
    write!(slow, "POST /v1/acquire HTTP/1.1\r\nHost: {}\r\n{headers}\r\n\r\n", service.address).unwrap();
    heard(&mut slow, "100 Continue");
    // Both signals are pending when it continues, so the request cannot time out between them.
    for signal in [Signal::SIGSTOP, Signal::SIGQUIT, Signal::SIGTERM, Signal::SIGCONT] {
        service.process.signal(signal);
    }
    service.process.says("stopping");
    assert_eq!(service.process.end().code(), 128 + Signal::SIGTERM as i32);
}

#[test]
fn a_signal_ends_the_wait_for_the_engine() {
    let (world, silent) = (World::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let url = format!("postgres://me@{}/db?connect_timeout=3600", silent.local_addr().unwrap());
    let process = Running::start(serve(&world, &["--engine", &url]));
    silent.set_nonblocking(true).unwrap();
    let mut connections = Vec::new();
    eventually(|| silent.accept().map(|connection| connections.push(connection)).is_ok());
    process.signal(Signal::SIGTERM);
    let ended = process.end();
    assert_eq!((ended.code(), ended.err.as_str()), (0, ""));
}

#[test]
#[ignore = "long: needs user namespaces"]
fn as_process_1_it_stops_at_sigterm() {
    let world = World::new();
    let mut unshare = Command::new("unshare");
    unshare.args(["-Urpf", "--mount-proc", "--kill-child", env!("CARGO_BIN_EXE_leasehold")]);
    world.at_home(unshare.args(["serve", "--listen", "127.0.0.1:0"]));
    let service = Service::of(unshare);
    service.hold("job");
    let init = fs::read_to_string(format!("/proc/{0}/task/{0}/children", service.process.pid())).unwrap();
    kill(Pid::from_raw(init.trim().parse().unwrap()), Signal::SIGTERM).unwrap();
    assert_eq!(service.process.end().code(), 0);
}

/// Takes a lock. Returns the body of a renewal, and the deadline that the answer promises.
fn hold_until(service: &Service, name: &str, ttl_ms: u64) -> (Value, Moment) {
    let sent = Env::system().now();
    let (status, held) = service.post("acquire", &json!({"name": name, "ttl_ms": ttl_ms}));
    assert_eq!(status, 200, "{held}");
    let promised = held["waited_ms"].as_u64().unwrap() + held["ttl_ms"].as_u64().unwrap();
    (renewal(name, &held), sent + Duration::from_millis(promised))
}

/// Stops a replica with two bound holds. A direct client waits for one lock and a second replica for the other. A slow machine only
/// makes them later, so it cannot fail the comparison with the deadline.
fn bound_holds_outlast_their_replica(url: &str, ttl_ms: u64) {
    let (world, env) = (World::new(), Env::system());
    let [first, second] = [(); 2].map(|()| Service::start(&world, &["--engine", url]));
    assert!(first.greeting.contains("claims are bound to this replica"), "{}", first.greeting);
    let [direct, served] = ["direct", "served"].map(|name| hold_until(&first, name, ttl_ms));
    first.stop(Signal::SIGTERM);
    assert_eq!(second.post("renew", &served.0).0, 421);
    let assert_follows = |(hold, deadline): &(Value, Moment), token: u64| {
        let early = deadline.since(env.now());
        assert!(early.is_zero(), "a second holder came {early:?} before the deadline of {hold}");
        assert!(token > hold["token"].as_u64().unwrap(), "{token} after {hold}");
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut tokens = world.fifo("tokens");
            let options = ["--engine", url, "--permits", "1/1", "direct"];
            let waiter = world.run(&options, "echo $LEASEHOLD_TOKEN > tokens");
            assert_follows(&direct, tokens.line().parse().unwrap());
            assert_eq!(waiter.end().code(), 0);
        });
        let wait = json!({"name": "served", "key": "k".repeat(32), "wait_ms": 25_000});
        eventually(|| {
            let (status, answer) = second.post("acquire", &wait);
            assert!([200, 202].contains(&status), "{answer}");
            answer["token"].as_u64().inspect(|&token| assert_follows(&served, token)).is_some()
        });
    });
}

#[test]
#[ignore = "needs etcd"]
fn etcd_keeps_holds_after_sigterm() {
    bound_holds_outlast_their_replica(&Etcd::start().unwrap().url(), 5000);
}

#[test]
#[ignore = "long: waits for a session to expire"]
fn zookeeper_keeps_holds_after_sigterm() {
    let server = ZooKeeper::builder().option("maxSessionTimeout", "40000").start().unwrap();
    bound_holds_outlast_their_replica(&server.url(), 10_000);
}

#[test]
#[ignore = "long: waits for a session to expire"]
fn consul_keeps_holds_after_sigterm() {
    let server = Consul::start().unwrap();
    // The default lock-delay would hide a session that ended early.
    bound_holds_outlast_their_replica(&format!("{}?lock_delay=0s", server.url()), 10_000);
}

#[test]
#[ignore = "long: waits for a lease to expire"]
fn redlock_keeps_holds_after_sigterm() {
    let servers = Servers::start(Kind::Five, &Redis::builder()).unwrap();
    bound_holds_outlast_their_replica(&servers.url(), 10_000);
}
