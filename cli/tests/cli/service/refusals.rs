//! Engines and settings that `serve` refuses.

use std::fs;
use std::net::TcpListener;

use super::{create_token, ran};
use crate::support::World;

#[track_caller]
fn assert_refused(world: &World, options: &str, parts: &[&str]) {
    let ended = ran(world, &format!("serve {options}"));
    assert!(ended.code() == 64 && parts.iter().all(|part| ended.err.contains(part)), "{options}: {ended:?}");
    assert!(!ended.all().contains("sesame") && !ended.err.contains("listening on"), "{options}: {ended:?}");
}

#[test]
fn engines_that_would_free_locks_early_are_refused_before_connecting() {
    let (world, server) = (World::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let at = server.local_addr().unwrap();
    let early = "a restart would free locks that remote holders still count on";
    for (url, parts) in [
        ("memory:".to_owned(), [early, "use `sqlite:`"]),
        (format!("postgres+advisory://me:sesame@{at}/db"), [early, "use `postgres://`"]),
        (format!("mysql+getlock://me:sesame@{at}/db"), [early, "use `mysql://`"]),
        (format!("leasehold://{at}?token=sesame"), ["a lock service already", "the engine behind"]),
    ] {
        assert_refused(&world, &format!("--listen 127.0.0.1:0 --engine {url}"), &parts);
        let file = format!("[engines.one]\nurl = '{url}'\n[[routes]]\npattern = '**'\nengine = 'one'\n");
        fs::write(world.path("leasehold.toml"), file).unwrap();
        assert_refused(&world, "--listen 127.0.0.1:0 --config leasehold.toml", &parts);
    }
    server.set_nonblocking(true).unwrap();
    assert!(server.accept().is_err());
}

#[test]
fn unsafe_or_unusable_listen_settings_are_refused() {
    // The test occupies the port, so a service that failed to refuse could not bind it on any interface either.
    let (world, occupied) = (World::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let port = occupied.local_addr().unwrap().port();
    create_token(&world, "tester");
    for (host, options, part) in [
        ("", "", "--tokens"),
        ("", "--behind-proxy", "--tokens"),
        ("", "--tokens tokens.json", "--behind-proxy"),
        ("localhost", "", "in use"),
        ("localhost", "--tokens missing.json", "missing.json"),
        ("localhost", "--tls-cert missing.pem --tls-key missing.pem", "missing.pem"),
        ("localhost", "--tls-cert chain.pem", "--tls-key"),
        ("localhost", "--max-ttl 0", "allows no lock"),
        ("localhost", "--max-polls 0", "a number from 1"),
        ("localhost", "--max-connections -1", "a number from 1"),
        ("http://localhost", "", "expected an IP address and a port"),
    ] {
        assert_refused(&world, &format!("--listen {host}:{port} {options}"), &[part]);
    }
}
