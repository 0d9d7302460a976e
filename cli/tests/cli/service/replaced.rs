//! A command whose service is replaced by one without its file.

use nix::sys::signal::Signal;

use super::Service;
use crate::support::{Running, World};

/// Needs 2 s after SIGTERM, which is more than a command gets if another may already have its lock.
const SAVES: &str =
    "trap 'echo term > steps; sleep 2; touch saved; exit 1' TERM; echo in > steps; sleep 600 & wait";

fn serve(world: &World, file: &str, address: &str) -> Service {
    let engine = format!("sqlite:{}", world.path(file).display());
    Service::of(world.leasehold(&["serve", "--engine", &engine, "--listen", address]))
}

/// Whether the command of this subcommand finishes its clean-up after its service has restarted on `file`. Its lock is
/// evicted first, which only the first file knows.
fn saves_after_a_restart_on(file: &str, subcommand: &[&str]) -> bool {
    let world = World::new();
    // No other test uses this host, so the port stays free during the restart.
    let (first, mut steps) = (serve(&world, "first.db", "127.0.0.44:0"), world.fifo("steps"));
    let (url, address) = (first.url(), first.address.clone());
    let options = ["--engine", &url, "--ttl", "1h", "--grace", "20s", "demo", "--", "sh", "-c", SAVES];
    let mut holder = Running::start(world.leasehold(&[subcommand, &options].concat()));
    assert_eq!(steps.line(), "in");
    assert_eq!(world.ran(&["unlock", "--engine", &url, "--force", "demo"]).code(), 0);
    first.stop(Signal::SIGTERM);
    let _second = serve(&world, file, &address);
    assert_eq!(steps.line(), "term");
    holder.says("`demo` was lost and the command was");
    world.path("saved").exists()
}

#[test]
#[ignore = "long: the service must answer within half a second"]
fn a_command_keeps_its_grace_period_only_during_a_pause() {
    for subcommand in [&["run"][..], &["run", "--once-per", "1d"], &["elect", "--address", "a"]] {
        assert!(saves_after_a_restart_on("second.db", subcommand), "{subcommand:?}");
    }
    assert!(!saves_after_a_restart_on("first.db", &["run"]));
}
