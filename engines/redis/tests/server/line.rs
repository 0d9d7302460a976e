//! Helpers for tests in which clients wait for a lock during a failover or a slot migration.

use leasehold_core::clock::{BootClock, Moment};
use leasehold_core::{Clock, Guard};
use leasehold_testkit::waiters::Waiters;

use crate::support::*;

/// Queues several clients behind `held`. Their releases may fail, because a failover can lose a held lock.
pub(crate) async fn waiters_behind(held: &Guard, url: &str) -> Waiters {
    Waiters::behind(held, async || client(url, 5 * SECOND).await).await
}

#[expect(clippy::print_stderr, reason = "a figure for who reads a test's output; nothing depends on it")]
pub(crate) fn measured(what: &str, since: Moment) {
    eprintln!("{what}: {:?}", BootClock.now().since(since));
}
