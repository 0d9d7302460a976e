//! Large inputs under a cap on memory, too few file descriptors, and files as Windows saves them.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use crate::support::{Ended, Running, World};

/// Runs `leasehold` with these arguments, after this option of `ulimit`.
fn limited(world: &World, limit: &str, arguments: &str) -> Ended {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("ulimit {limit} && exec \"$LH\" {arguments}")]);
    world.at_home(&mut command);
    let ended = Running::start(command).end();
    assert!(!ended.err.contains("panicked"), "{limit} {arguments}: {ended:?}");
    ended
}

/// Checks a file with this many engines and these routes, in 200 MB of memory.
fn check(engines: usize, routes: impl Iterator<Item = String>) {
    let world = World::new();
    let engines = (0..engines).map(|n| format!("engines.s{n}.url = 'sqlite:{n}.db'\n"));
    let text: String = engines.chain(routes.map(|route| format!("[[routes]]\n{route}\n"))).collect();
    fs::write(world.path("leasehold.toml"), text).unwrap();
    let ended = limited(&world, "-d 200000", "check leasehold.toml");
    assert_eq!(ended.code(), 0, "{ended:?}");
}

#[test]
fn a_move_of_128_shards_needs_little_memory() {
    let shards = |first: usize| (first..first + 128).map(|n| format!("'s{n}',")).collect::<String>();
    let placement =
        format!("shards = [{}]\nmove = {{ phase = 'both', shards = [{}] }}", shards(0), shards(128));
    check(256, (0..20).map(|n| format!("pattern = 'tenant{n}/**'\n{placement}")));
}

#[test]
fn a_thousand_long_patterns_that_overlap_need_little_memory() {
    let pattern = |n: usize| format!("{}x{}/{}**", "*/".repeat(n % 50), n / 50, "*/".repeat(50 - n % 50));
    check(1, (0..1000).map(|n| format!("pattern = '{}'\nengine = 's0'", pattern(n))));
}

#[test]
fn too_few_descriptors_are_named_as_the_cause() {
    let world = World::new();
    // The test runner's inherited descriptors count too, and the dynamic loader needs one.
    let has_run = |limit: &usize| {
        let arguments = format!("--engine sqlite:{limit}.db run -w 200ms job true");
        let ended = limited(&world, &format!("-n {limit}"), &arguments);
        assert!(ended.code() == 0 || ended.err.contains("open files"), "{limit}: {ended:?}");
        for wrong in ["cannot write", "disk", "needs macOS"] {
            assert!(!ended.err.contains(wrong), "{limit}: {ended:?}");
        }
        ended.code() == 0
    };
    let can_start = |limit: &usize| limited(&world, &format!("-n {limit}"), "--version").code() == 0;
    assert!((4..100).skip_while(|limit| !can_start(limit)).any(|limit| has_run(&limit)));
}

#[test]
fn the_engine_file_reads_the_same_however_it_was_saved() {
    let world = World::new();
    let text = format!("\u{feff}sqlite:{}\r\n", world.path("named.db").display());
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (bytes, error) in [(text.as_bytes(), ""), (&utf16[..], ""), (&utf16[2..], "has a NUL byte")] {
        fs::write(world.path("url"), bytes).unwrap();
        let ended = world.ran(&["--engine-file", "url", "run", "job", "true"]);
        assert!(ended.err.contains(error) && (ended.code() == 0) == error.is_empty(), "{ended:?}");
    }
    assert!(world.path("named.db").exists());
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn zookeeper_does_not_panic_without_descriptors() {
    let (world, listener) = (World::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let arguments = format!("ls --engine 'zookeeper://{}?timeout=100ms'", listener.local_addr().unwrap());
    for limit in 6..14 {
        assert_ne!(limited(&world, &format!("-n {limit}"), &arguments).code(), 0);
    }
}
