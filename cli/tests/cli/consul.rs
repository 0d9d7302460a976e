//! What only Consul has to tell.

use leasehold_testkit::consul::Consul;

use crate::support::{Running, World};

/// Consul gives a lock to nobody for a while after its session has ended: whoever waits for that is told.
#[test]
#[ignore = "long: over 10 s"]
fn who_waits_for_consuls_lock_delay_is_told() {
    let (world, server) = (World::new(), Consul::start().unwrap());
    let put = |path: &str, body: &str| server.api("PUT", path, body).unwrap().ok().unwrap();
    let made: serde_json::Value =
        serde_json::from_str(&put("/v1/session/create", r#"{"LockDelay": "15s"}"#)).unwrap();
    let session = made["ID"].as_str().unwrap();
    put(&format!("/v1/kv/m/.lock?acquire={session}&flags=3304740253564472344"), "");
    put(&format!("/v1/session/destroy/{session}"), "");
    let mut command = world.leasehold(&["run", "m", "--", "true"]);
    command.env("LEASEHOLD_ENGINE", server.url());
    let mut waiter = Running::start(command);
    waiter.says("waiting for `m`, held by the lock-delay of an ended session");
    assert_eq!(waiter.end().code(), 0);
}

/// A session of Consul may outlive its TTL by another.
#[test]
#[ignore = "needs consul"]
fn unlock_promises_the_next_holder_no_sooner_than_consul_lets_it_in() {
    let (world, server) = (World::new(), Consul::start().unwrap());
    let start = |arguments: &[&str]| {
        let mut command = world.leasehold(arguments);
        command.env("LEASEHOLD_ENGINE", server.url());
        Running::start(command)
    };
    let mut steps = world.fifo("steps");
    let holder = start(&["run", "--ttl", "1h", "m", "--", "sh", "-c", "echo in > steps; sleep 60"]);
    assert_eq!(steps.line(), "in");
    let said = start(&["unlock", "m"]).end().out;
    let within = said.split_once("within ").and_then(|(_, rest)| rest.split_once(" ms")).map(|(ms, _)| ms);
    assert!(within.unwrap().parse::<u64>().unwrap() > 3_600_000, "{said}");
    assert_eq!(holder.end().code(), 76);
}

/// Consul answers a token that may not read a lock as if the lock were free.
#[test]
#[ignore = "needs consul"]
fn a_lock_that_the_token_may_not_read_is_not_called_free() {
    let (world, server) = (World::new(), Consul::builder().tokens().start().unwrap());
    let session = server.session(3600).unwrap();
    let path = format!("/v1/kv/job/.lock?acquire={session}&flags=3304740253564472344");
    server.api("PUT", &path, "").unwrap().ok().unwrap();
    let url = format!("consul://{}", server.addr());
    for command in [&["show", "job"][..], &["unlock", "job"], &["ls"]] {
        let ended = world.ran(&[&["-q", "--engine", &url], command].concat());
        assert_ne!(ended.code(), 0, "{command:?}");
        assert!(ended.err.contains("`token=`") && ended.err.contains("`read`"), "{}", ended.err);
    }
}
