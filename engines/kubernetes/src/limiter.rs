//! The rate limiter. It enforces the configured request rate and the server's `Retry-After`, and gives priority to the requests
//! of lock holders.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use leasehold_core::examine::{Finding, Severity};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::warnings::Reporter;
use leasehold_core::{Env, Moment};

/// The burst allowance: how far a holder's requests may run ahead of the rate. Other requests may run only half as far ahead, so
/// under load they wait while holders still get through.
const BURST: Duration = Duration::from_secs(1);
/// A holder obeys `Retry-After` for at most its TTL divided by this number, so that it can still renew in time.
const PAUSE_DIVISOR: u32 = 6;
/// If the rate limit delays a request by this long, the limiter reports a warning. It does so only once.
const NOTABLE_WAIT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Limiter {
    interval: Duration,
    state: Mutex<State>,
    /// Two FIFO queues: index 0 for requests of non-holders, and index 1 for those of holders.
    queues: [tokio::sync::Mutex<()>; 2],
    reporter: Reporter,
    env: Env,
}

#[derive(Debug, Default)]
struct State {
    /// The time at which all requests admitted so far would have been sent, had they been spaced exactly at the rate.
    busy_until: Moment,
    /// When the latest 429 response arrived, and when the pause that the server asked for ends.
    throttled: (Moment, Moment),
}

impl State {
    /// When a request may be sent after the server's pause. `holder_ttl` is set for a holder's request, which may resume
    /// earlier.
    fn resumes_at(&self, holder_ttl: Option<Duration>) -> Moment {
        let (since, until) = self.throttled;
        holder_ttl.map_or(until, |ttl| until.min(since + ttl / PAUSE_DIVISOR))
    }

    /// Admits and counts a request if the rate allows it. Otherwise returns the time at which to try again.
    fn take(&mut self, now: Moment, interval: Duration, is_holder: bool) -> Result<(), Moment> {
        let due = match is_holder {
            true => self.busy_until - BURST,
            false => (self.busy_until - BURST / 2).max(self.resumes_at(None)),
        };
        if now < due {
            return Err(due);
        }
        self.busy_until = self.busy_until.max(now) + interval;
        Ok(())
    }
}

impl Limiter {
    pub(crate) fn new(rate: u32, env: Env) -> Self {
        Self {
            interval: Duration::from_secs(1) / rate,
            state: Mutex::default(),
            queues: Default::default(),
            reporter: Reporter::default(),
            env,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    /// Holds requests back, because the server has asked for a pause.
    pub(crate) fn throttle(&self, pause: Duration) {
        let (now, mut state) = (self.env.now(), self.state());
        state.throttled = (now, state.throttled.1.max(now + pause));
    }

    /// When a request may be sent after the pause that the server asked for. A holder's request may resume earlier.
    pub(crate) fn resumes_at(&self, holder_ttl: Option<Duration>) -> Moment {
        self.state().resumes_at(holder_ttl)
    }

    /// Waits until a request may be sent. If a held lock depends on the request, `holder_ttl` is that lock's TTL.
    pub(crate) async fn admit(&self, holder_ttl: Option<Duration>) {
        // A holder obeys the server's pause only here, before it enters the queue. So it pauses only once, and does not delay a
        // holder with a shorter TTL that would be queued behind it.
        let resumes_at = self.resumes_at(holder_ttl);
        if self.env.now() < resumes_at {
            self.env.clock.sleep_until(resumes_at).await;
        }
        let began = self.env.now();
        let _turn = self.queues[usize::from(holder_ttl.is_some())].lock().await;
        loop {
            let taken = self.state().take(self.env.now(), self.interval, holder_ttl.is_some());
            let Err(due) = taken else { return };
            if due.since(began.max(self.resumes_at(None))) >= NOTABLE_WAIT {
                let message =
                    "this client is at its Kubernetes request rate, so locks may time out or be lost";
                let remedy = "use fewer locks or longer TTLs, or raise `rate` in the engine URL";
                self.reporter.warn(Finding::new("limits", Severity::Warning, message, remedy));
            }
            self.env.clock.sleep_until(due).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Simulates 100 s at a rate of 20, in which holders and others each try a request at the given interval in milliseconds.
    /// Returns how many of each are admitted.
    fn passed(holders_every: usize, others_every: usize) -> [u32; 2] {
        let (mut state, mut passed) = (State::default(), [0, 0]);
        for millis in 0..100_000 {
            let now = Moment::BOOT + Duration::from_millis(5000 + millis as u64);
            for (kind, every) in [(1, others_every), (0, holders_every)] {
                passed[kind] +=
                    u32::from(millis % every == 0 && state.take(now, SECOND / 20, kind == 0).is_ok());
            }
        }
        passed
    }

    #[test]
    fn holders_have_priority_and_others_get_the_remaining_rate() {
        let [holders, others] = passed(100, 1);
        assert!(holders == 1000 && (1000..=1020).contains(&others), "{holders}, {others}");
        let [holders, others] = passed(1, 1);
        assert!((2000..=2020).contains(&(holders + others)) && others <= 10, "{holders}, {others}");
    }

    #[test]
    fn only_holders_with_short_ttls_resume_early_after_throttling() {
        let (since, until) = (Moment::BOOT + 10 * SECOND, Moment::BOOT + 12 * SECOND);
        let mut state = State { throttled: (since, until), ..State::default() };
        assert_eq!(state.take(since, SECOND, false), Err(until));
        assert_eq!(state.resumes_at(Some(30 * SECOND)), until);
        assert_eq!(state.resumes_at(Some(6 * SECOND)), since + SECOND);
    }
}
