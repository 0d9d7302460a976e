//! How tests wait for an event, and when they may retry a request.

use std::time::Duration;

use leasehold::clock::BootClock;
use leasehold::{Clock, Error, ErrorKind};

use crate::verdict::{Failure, Verdict, note};

/// How long a test waits for an event. A hundred handoffs under chaos, on two busy cores, may take half of this time.
pub(crate) const BOUND: Duration = Duration::from_secs(60);

/// The same over a broken engine, where some events never happen.
pub(crate) const BOUND_BROKEN: Duration = Duration::from_secs(10);

/// The waiting and retry policy of one test.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waits {
    /// How long to wait for an event.
    pub(crate) bound: Duration,
    /// Whether the test injects faults: chaos, fault injection, or a restart of its servers.
    pub(crate) faults: bool,
}

impl Waits {
    /// Awaits an event that must happen.
    pub(crate) async fn within<T>(self, event: &str, future: impl Future<Output = T>) -> Verdict<T> {
        within(self.bound, event, future).await
    }

    /// Makes a request. `Unavailable` is retried only where faults are injected: a healthy engine must answer.
    pub(crate) async fn ask<T>(self, mut call: impl AsyncFnMut() -> Result<T, Error>) -> Verdict<T> {
        let until = BootClock.now() + self.bound;
        loop {
            match call().await {
                Err(e) if self.faults && e.kind() == ErrorKind::Unavailable && BootClock.now() < until => {}
                answer => return Ok(answer?),
            }
        }
    }
}

/// Awaits an event that must happen. The bound is in real time, also where a test has stopped the engine's clock.
pub(crate) async fn within<T>(bound: Duration, event: &str, future: impl Future<Output = T>) -> Verdict<T> {
    let clock: &dyn Clock = &BootClock;
    let out = clock.in_time(clock.now() + bound, future).await;
    out.ok_or_else(|| Failure::Timeout { event: event.to_owned(), bound })
}

/// Runs a test that depends on a short span, such as a TTL. An attempt returns `None` if it finds that the machine stalled for
/// longer than the span; that is reported, and the next attempt gets twice the span.
pub(crate) async fn patiently<T>(
    short: Duration,
    attempt: impl AsyncFn(Duration) -> Verdict<Option<T>>,
) -> Verdict<T> {
    let mut span = short;
    while span < BOUND / 2 {
        if let Some(out) = attempt(span).await? {
            return Ok(out);
        }
        note(&format!("note: a step took longer than {span:?}; repeating it with twice that time"));
        span *= 2;
    }
    Err(Failure::Trouble(format!("every attempt stalled, the last for longer than {:?}", span / 2)))
}

/// Calls a `lock_within` with a short timeout. A timeout that ends before the engine's first answer is an `Unavailable` error by
/// contract, so the timeout grows until it covers a round trip.
pub(crate) async fn briefly<T>(call: impl AsyncFn(Duration) -> Result<T, Error>) -> Verdict<T> {
    patiently(Duration::from_millis(100), async |timeout| {
        let started = BootClock.now();
        match call(timeout).await {
            Err(e) if e.kind() == ErrorKind::Unavailable && BootClock.now() >= started + timeout => Ok(None),
            answer => Ok(Some(answer?)),
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails twice and then answers.
    async fn ask_flaky(faults: bool) -> Verdict<u32> {
        let mut calls = 0;
        let waits = Waits { bound: BOUND, faults };
        waits
            .ask(async || {
                calls += 1;
                if calls < 3 { Err(Error::new(ErrorKind::Unavailable, "join", "down")) } else { Ok(calls) }
            })
            .await
    }

    #[tokio::test]
    async fn unavailable_is_retried_only_where_faults_are_injected() {
        assert_eq!(ask_flaky(true).await.unwrap(), 3);
        assert!(matches!(ask_flaky(false).await, Err(Failure::Trouble(_))));
    }
}
