//! Which occurrence of a job a call belongs to. ADR 45 gives the reasons.

use std::time::Duration;

use super::history::{History, KEY_BYTES_MAX, Run};
use crate::error::{Error, ErrorKind, Result};
use crate::url::format_duration;

/// The shortest period of a schedule.
pub const PERIOD_MIN: Duration = Duration::from_secs(1);
/// The longest period of a schedule: the longest month.
pub const PERIOD_MAX: Duration = Duration::from_secs(31 * 24 * 3600);

/// Occurrences may follow each other faster than the period, by this part of it. That covers months of 30.4 days under a period
/// of 31, and moves a boundary that a manual run has put among the scheduled calls away from them.
const SLACK_PART: u64 = 32;

/// What makes two calls of a job the same occurrence.
#[derive(Clone, Debug)]
pub(super) enum Schedule {
    /// Nothing: every call runs.
    Always,
    Period(Duration),
    Key(String),
}

/// The occurrence that a call belongs to.
#[derive(Debug, Default)]
pub(super) struct Occurrence<'a> {
    /// Its latest run.
    pub(super) run: Option<&'a Run>,
    /// With a period: the time from which calls belong to the next one.
    pub(super) until_ms: Option<u64>,
}

impl Schedule {
    pub(super) fn validate(&self) -> Result<()> {
        let problem = match self {
            Self::Period(period) if !(PERIOD_MIN..=PERIOD_MAX).contains(period) => {
                format!(
                    "a job's period is 1s to 31d, not {}; for a longer one, use a key",
                    format_duration(*period)
                )
            }
            Self::Key(key)
                if key.is_empty() || key.len() > KEY_BYTES_MAX || key.contains(char::is_control) =>
            {
                format!(
                    "a job's key is 1 to {KEY_BYTES_MAX} bytes without control characters; use a date, a version or a hash"
                )
            }
            _ => return Ok(()),
        };
        Err(Error::new(ErrorKind::InvalidInput, "job", problem))
    }

    pub(super) fn period_ms(&self) -> Option<u64> {
        if let Self::Period(period) = self { Some(period.as_millis() as u64) } else { None }
    }

    pub(super) fn key(&self) -> Option<&str> {
        if let Self::Key(key) = self { Some(key) } else { None }
    }

    /// The occurrence of a call that was made at `called_ms`, and may have waited for the lock until `now_ms`.
    pub(super) fn occurrence<'a>(
        &self,
        history: &'a History,
        called_ms: u64,
        now_ms: u64,
    ) -> Result<Occurrence<'a>> {
        let Some(period) = self.period_ms() else {
            let run = self.key().and_then(|key| history.runs().iter().rfind(|run| run.key() == Some(key)));
            return Ok(Occurrence { run, until_ms: None });
        };
        let earliest_until = called_ms.saturating_add(period / 2);
        let Some(last) = history.last_scheduled() else {
            return Ok(Occurrence { run: None, until_ms: Some(earliest_until) });
        };
        // Skipping would hide a wrong clock until its time has come, and running could repeat the job on every call.
        if last.0.start_ms.saturating_sub(now_ms) > period {
            return Err(from_the_future(last, now_ms));
        }
        let until = last.0.until_ms.filter(|_| last.0.period_ms == Some(period));
        let until = until.unwrap_or(last.0.start_ms.saturating_add(period / 2));
        Ok(if called_ms < until {
            Occurrence { run: Some(last), until_ms: Some(until) }
        } else {
            // The second term keeps callers that come more often than the period at one run for each period.
            let next = earliest_until.max(until.saturating_add(period - period / SLACK_PART));
            Occurrence { run: None, until_ms: Some(next) }
        })
    }
}

fn from_the_future(run: &Run, now_ms: u64) -> Error {
    let message = format!(
        "the last run, by {}, is dated {} after this host's time, which is more than the period; correct the clock that is wrong, and \
         if it was that run's, remove the record with `leasehold history --forget`",
        run.owner(),
        format_duration(Duration::from_secs((run.0.start_ms - now_ms) / 1000))
    );
    Error::new(ErrorKind::Refused, "job", message)
}
