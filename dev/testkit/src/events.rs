//! Awaiting in tests what must happen, however slow the machine is.

use std::time::Duration;

use leasehold_core::clock::BootClock;
use leasehold_core::{Clock, Result};

use crate::wait::PAUSE;

/// How long anything may take before a test fails instead of hanging.
pub const BOUND: Duration = Duration::from_secs(120);

/// What most spans of tests are multiples of.
pub const SECOND: Duration = Duration::from_secs(1);

/// Awaits what must happen.
///
/// # Panics
/// If it does not come.
pub async fn within<T>(what: &str, event: impl Future<Output = T>) -> T {
    let clock: &dyn Clock = &BootClock;
    let out = clock.in_time(clock.now() + BOUND, event).await;
    out.unwrap_or_else(|| panic!("it did not happen within {BOUND:?} that {what}"))
}

/// Looks again until it is so.
///
/// # Panics
/// If it does not come to be.
pub async fn until(what: &str, mut so: impl AsyncFnMut() -> bool) {
    within(what, async {
        while !so().await {
            BootClock.sleep_until(BootClock.now() + PAUSE).await;
        }
    })
    .await;
}

/// Asks again until a server answers, whatever it is that will pass by itself.
///
/// # Panics
/// With any other error, and if no answer comes.
pub async fn ask<T>(mut call: impl AsyncFnMut() -> Result<T>) -> T {
    let mut answer = None;
    until("the server answers", async || {
        match call().await {
            Err(e) if e.is_transient() => {}
            out => answer = Some(out.unwrap()),
        }
        answer.is_some()
    })
    .await;
    answer.expect("it has been waited for")
}
