//! Chooses the TTL, and fits the time that stopping a command takes into it and into `--at-most`.

use std::time::Duration;

use leasehold::{Name, TTL_DEFAULT};

use crate::engine::Source;
use crate::exit::{Failure, USAGE};
use crate::guardian::MARGIN;
use crate::output::span;

/// The default grace period, where it fits.
const GRACE: Duration = Duration::from_secs(5);
/// The part of a TTL or of `--at-most` that grace periods must leave free, unless that limit is short. It is four times
/// `MARGIN`.
const RESERVE: Duration = MARGIN.saturating_mul(4);
/// The shortest TTL and `--at-most`. Below it, the margin would be too short to kill a process tree.
const LIMIT_MIN: Duration = Duration::from_secs(1);

/// The options `--ttl`, `--at-most` and `--grace`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Times {
    pub(crate) ttl: Option<Duration>,
    pub(crate) at_most: Option<Duration>,
    pub(crate) grace: Option<Duration>,
}

impl Times {
    /// The timing for this name. Without `--ttl`, its route in a configuration sets the TTL.
    pub(super) fn on_route(self, engine: &Source, name: &Name) -> Result<Timing, Failure> {
        if self.ttl.is_none()
            && let Some(config) = engine.config()?
        {
            let ttl = config.routes[config.locate(name)?.route].default_ttl();
            if ttl != TTL_DEFAULT {
                return self.with_default(ttl, &format!("the route of `{name}`"));
            }
        }
        Timing::new(self.ttl, self.at_most, self.grace).map_err(|why| Failure::new(USAGE, why))
    }

    /// The timing for a default TTL, which `origin` has set.
    pub(super) fn with_default(self, ttl: Duration, origin: &str) -> Result<Timing, Failure> {
        Timing::new(Some(ttl), self.at_most, self.grace).map_err(|why| {
            Failure::new(USAGE, format!("{why}\n  tip: {origin} sets the default TTL to {}", span(ttl)))
        })
    }
}

/// When a command is stopped, counted back from the lease's deadline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Timing {
    /// The lease's TTL.
    pub(crate) ttl: Duration,
    /// The time from SIGTERM to SIGKILL.
    pub(super) grace: Duration,
    /// The time from SIGKILL to the lease's deadline.
    pub(super) margin: Duration,
}

impl Timing {
    /// Checks the grace period, or chooses one. The error says which option to change.
    pub(crate) fn new(
        ttl: Option<Duration>,
        at_most: Option<Duration>,
        grace: Option<Duration>,
    ) -> Result<Self, String> {
        let ttl = ttl.unwrap_or(TTL_DEFAULT);
        let mut timing = Self { ttl, grace: grace.unwrap_or(GRACE), margin: MARGIN };
        // The TTL must be long enough for two grace periods, so that a renewal is due well before SIGTERM is.
        let limits = [Some(("--ttl", ttl, 2)), at_most.map(|most| ("--at-most", most, 1))];
        for (option, limit, times) in limits.into_iter().flatten() {
            if limit < LIMIT_MIN {
                return Err(format!(
                    "`{option}` is {}, too short to start and stop a command; use at least {}",
                    span(limit),
                    span(LIMIT_MIN)
                ));
            }
            let longest = (limit.saturating_sub(RESERVE) / times).max(limit / 4);
            match grace {
                _ if timing.grace <= longest => {}
                None => timing.grace = limit / 4,
                Some(grace) => {
                    let needed =
                        grace.saturating_mul(times).saturating_add(RESERVE).min(grace.saturating_mul(4));
                    let purpose = if times == 2 { "renew the lock" } else { "run the command" };
                    return Err(format!(
                        "`{option}` of {} leaves no time to {purpose} before the grace period of {} starts; use \
                         `{option} {}s` or more, or `--grace {}s` or less",
                        span(limit),
                        span(grace),
                        needed.as_secs_f64(),
                        longest.as_secs_f64(),
                    ));
                }
            }
        }
        for (_, limit, times) in limits.into_iter().flatten() {
            timing.margin = timing.margin.min((limit - timing.grace * times) / 4);
        }
        Ok(timing)
    }

    /// How long before the deadline the command gets SIGTERM.
    pub(crate) fn lead(self) -> Duration {
        self.grace.saturating_add(self.margin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn millis(ttl: u64, at_most: Option<u64>, grace: Option<u64>) -> Option<(u128, u128)> {
        let ms = Duration::from_millis;
        let timing = Timing::new(Some(ms(ttl)), at_most.map(ms), grace.map(ms)).ok()?;
        Some((timing.grace.as_millis(), timing.margin.as_millis()))
    }

    #[test]
    fn the_default_grace_shrinks_only_where_5_s_do_not_fit() {
        for (ttl, at_most, expected) in [
            (30_000, None, Some((5_000, 500))),
            (12_000, Some(7_000), Some((5_000, 500))),
            (10_000, None, Some((2_500, 500))),
            (1_600, None, Some((400, 200))),
            (30_000, Some(5_000), Some((1_250, 500))),
            (10_000, Some(1_600), Some((400, 300))),
            (999, None, None),
            (30_000, Some(999), None),
        ] {
            assert_eq!(millis(ttl, at_most, None), expected, "{ttl} {at_most:?}");
        }
    }

    #[test]
    fn a_given_grace_is_kept_or_refused() {
        for (ttl, at_most, grace, margin) in [
            (30_000, None, 14_000, Some(500)),
            (30_000, None, 14_001, None),
            (2_000, None, 0, Some(500)),
            (2_000, None, 500, Some(250)),
            (2_000, None, 501, None),
            (30_000, Some(2_100), 100, Some(500)),
            (30_000, Some(6_000), 5_000, None),
        ] {
            let expected = margin.map(|margin| (grace.into(), margin));
            assert_eq!(millis(ttl, at_most, Some(grace)), expected, "{ttl} {at_most:?} {grace}");
        }
        Timing::new(Some(Duration::MAX), None, Some(Duration::MAX)).unwrap_err();
    }
}
