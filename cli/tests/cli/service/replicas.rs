//! Replicas that do not share their locks.

use leasehold_testkit::proxy::Proxy;
use nix::sys::signal::Signal;
use serde_json::Value;

use super::{Service, ran};
use crate::support::World;

fn url(addresses: &[&str]) -> String {
    format!("leasehold://{}", addresses.join(","))
}

/// The exit code of `doctor`, and the severities of its findings about replicas.
fn examined(world: &World, addresses: &[&str]) -> (i32, Vec<String>) {
    let ended = ran(world, &format!("--engine {} doctor --json", url(addresses)));
    let report: Value = serde_json::from_str(&ended.out).unwrap_or_else(|_| panic!("{ended:?}"));
    let findings = report["findings"].as_array().unwrap().iter().filter(|found| found["check"] == "replicas");
    (ended.code(), findings.map(|found| found["severity"].as_str().unwrap().to_owned()).collect())
}

#[test]
fn doctor_tries_its_lock_at_every_replica() {
    let world = World::new();
    let [first, same, other, stopped] =
        ["a", "a", "b", "a"].map(|file| Service::start(&world, &["--engine", &format!("sqlite:{file}.db")]));
    assert!(
        first.greeting.lines().next().unwrap().contains("only this machine shares"),
        "{}",
        first.greeting
    );
    let down = Proxy::before(stopped.address.parse().unwrap(), 0).unwrap();
    down.refuse().unwrap();
    stopped.stop(Signal::SIGTERM);
    let (first, same, other, down) =
        (&*first.address, &*same.address, &*other.address, &*down.addr().to_string());

    let (alone, findings) = examined(&world, &[first]);
    assert_eq!(findings, [""; 0]);
    assert_eq!(examined(&world, &[down, first, same]), (alone, vec!["unknown".into(), "fine".into()]));
    let (code, findings) = examined(&world, &[first, other, same, other]);
    assert_eq!((code, findings.join(" ").as_str()), (2, "unsafe fine unsafe"));
}

/// Runs a command under a lock, and returns the refusal, if any.
fn refusal(world: &World, url: &str) -> Option<String> {
    let ended = world.ran(&["--engine", url, "run", "shop/job", "echo", "ran"]);
    if ended.code() == 0 {
        return None;
    }
    assert!(ended.out.is_empty() && ended.err.contains("do not share an engine"), "{ended:?}");
    Some(ended.err)
}

#[test]
fn a_client_refuses_replicas_with_files_of_their_own() {
    let world = World::new();
    let [first, same, other] =
        ["a", "a", "b"].map(|file| Service::start(&world, &["--engine", &format!("sqlite:{file}.db")]));
    let [down, silent] = [(); 2].map(|()| Proxy::before(other.address.parse().unwrap(), 0).unwrap());
    down.refuse().unwrap();
    silent.black_hole();
    let (down, silent) = (&down.addr().to_string(), &silent.addr().to_string());

    let said = refusal(&world, &url(&[down, &first.address, silent, &other.address])).unwrap();
    assert!(said.contains(&first.address) && said.contains(&other.address), "{said}");
    assert_eq!(refusal(&world, &url(&[&first.address, down, silent, &same.address])), None);
    assert_eq!(ran(&world, &format!("--engine {} ls", url(&[&other.address]))).out, "");
}

#[test]
#[ignore = "needs redis"]
fn a_client_refuses_other_locks_but_not_other_settings() {
    let (world, redis) = (World::new(), leasehold_testkit::redis::Redis::start().unwrap());
    let plain = redis.url();
    let config = |file: &str, url: &str| {
        let text = format!("[engines.e]\nurl = '{url}'\n[[routes]]\npattern = 'shop/*'\nengine = 'e'");
        std::fs::write(world.path(file), text).unwrap();
        format!("config:{file}")
    };
    let start = |engine: &str| Service::start(&world, &["--engine", engine]);
    let first = start(&plain);
    assert!(!first.greeting.contains("only this machine"), "{}", first.greeting);
    let prefixed = format!("{plain}?prefix=other");
    for (engine, is_shared) in [
        (plain.clone(), true),
        (format!("{plain}?timeout=7s"), true),
        (plain.replace("127.0.0.1", "localhost"), true),
        (config("same.toml", &format!("{plain}?timeout=7s")), true),
        (config("other.toml", &prefixed), false),
        (prefixed, false),
        ("sqlite:own.db".to_owned(), false),
    ] {
        let second = start(&engine);
        // Only replicas with different digests cost a test lock.
        let [one, other] =
            [&first, &second].map(|replica| replica.get("/v1/info").1["engine_digest"].clone());
        assert_eq!(one == other, engine == plain, "{engine}");
        for addresses in [[&*first.address, &second.address], [&second.address, &first.address]] {
            assert_eq!(refusal(&world, &url(&addresses)).is_none(), is_shared, "{engine}");
        }
    }
}
