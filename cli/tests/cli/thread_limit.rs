//! The process can start no thread.

use std::net::TcpListener;

use crate::support::{Ended, Running, World};

/// A process limit does not apply to root, but a stack that cannot be mapped fails every thread in the same way.
fn without_threads(arguments: &[&str]) -> Ended {
    let world = World::new();
    let mut command = world.leasehold(arguments);
    command.env("RUST_MIN_STACK", (1_u64 << 60).to_string());
    let ended = Running::start(command).end();
    assert!(!ended.err.contains("panicked"), "{arguments:?}: {ended:?}");
    ended
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn every_engine_names_the_cause() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let host = format!("localhost:{}", listener.local_addr().unwrap().port());
    for url in [
        "sqlite:locks.db",
        "consul://HOST",
        "dynamodb://key:secret@locks?endpoint=http://HOST&timeout=300ms",
        "etcd://HOST",
        "leasehold://HOST",
        "mysql://user@HOST/locks",
        "postgres://user@HOST/locks",
        "redis://HOST",
        "redis+cluster://HOST",
        "redis+sentinel://HOST/main",
        "zookeeper://HOST",
    ] {
        let ended = without_threads(&["ls", "--engine", &url.replace("HOST", &host)]);
        assert!(ended.code() == 69 && ended.err.contains("cannot start a thread"), "{url}: {ended:?}");
    }
}
