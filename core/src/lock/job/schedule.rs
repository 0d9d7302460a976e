//! Which occurrence of a job a call belongs to. ADR 45 gives the reasons.

use std::time::Duration;

use jiff::tz::TimeZone;

use super::calendar::{Calendar, EARLY_MAX, timestamp};
use super::history::{History, KEY_BYTES_MAX, RUNS_KEPT, Run};
use super::local::LocalTime;
use crate::error::{Error, ErrorKind, Result};
use crate::url::format_duration;

/// The shortest period of a schedule.
pub const PERIOD_MIN: Duration = Duration::from_secs(1);
/// The longest period of a schedule: the longest month.
pub const PERIOD_MAX: Duration = Duration::from_secs(31 * 24 * 3600);

/// Occurrences may follow each other faster than the period, by `period / SLACK_DIVISOR`. If a manual run has put the
/// boundary between occurrences close to the time of the scheduled calls, this gradually moves the boundary away from them.
const SLACK_DIVISOR: u64 = 32;

/// What makes two calls of a job the same occurrence.
#[derive(Clone, Debug)]
pub(super) enum Schedule {
    /// No two calls are the same occurrence, so every call runs.
    Always,
    Calendar(Calendar),
    Period(Duration),
    Key(String),
}

/// The occurrence that a call belongs to.
#[derive(Debug, Default)]
pub(super) struct Occurrence {
    /// The occurrence's latest run.
    pub(super) run: Option<Run>,
    /// How often the occurrence was started.
    pub(super) starts: u32,
    /// If the job has a period or a calendar, `period_ms` is the occurrence's length, and `until_ms` is the time from which
    /// calls belong to the next occurrence.
    pub(super) period_ms: Option<u64>,
    pub(super) until_ms: Option<u64>,
    /// If the job has a calendar, `due_ms` is the occurrence's scheduled time. `overtaken_by` is the scheduled time of a later
    /// occurrence, if one has already started.
    pub(super) due_ms: Option<u64>,
    pub(super) overtaken_by: Option<u64>,
    /// If the calendar has fixed times, `local` is the occurrence's local time. If the caller gave no zone, `in_other_zone` is the
    /// latest run for that local time in another zone, with the message for a call that would repeat it.
    pub(super) local: Option<LocalTime>,
    pub(super) in_other_zone: Option<(Run, String)>,
    /// How often other zones have started that local time.
    pub(super) starts_in_other_zones: u32,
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

    pub(super) fn key(&self) -> Option<&str> {
        if let Self::Key(key) = self { Some(key) } else { None }
    }

    /// The occurrence of a call that was made at `called_ms`, and may have waited for the lock until `now_ms`.
    pub(super) fn occurrence(&self, history: &History, called_ms: u64, now_ms: u64) -> Result<Occurrence> {
        match self {
            Self::Always => Ok(Occurrence::default()),
            Self::Calendar(calendar) => by_calendar(calendar, history, called_ms, now_ms),
            Self::Period(period) => by_period(period.as_millis() as u64, history, called_ms, now_ms),
            Self::Key(key) => {
                let (summary, starts) = history.companion.key(key).unzip();
                let run = history.runs().iter().rfind(|run| run.key() == Some(key)).cloned().or(summary);
                Ok(Occurrence { run, starts: starts.unwrap_or(0), ..Occurrence::default() })
            }
        }
    }
}

fn by_period(period: u64, history: &History, called_ms: u64, now_ms: u64) -> Result<Occurrence> {
    let lasting =
        |until| Occurrence { period_ms: Some(period), until_ms: Some(until), ..Occurrence::default() };
    let earliest_until = called_ms.saturating_add(period / 2);
    let Some(last) = history.last_scheduled() else { return Ok(lasting(earliest_until)) };
    check_date(last, period, now_ms)?;
    let until = last.0.until_ms.filter(|_| last.0.period_ms == Some(period));
    let until = until.unwrap_or(last.0.start_ms.saturating_add(period / 2));
    Ok(if called_ms < until {
        Occurrence {
            run: Some(last.clone()),
            starts: history.companion.starts_until(until).max(1),
            ..lasting(until)
        }
    } else {
        // The second argument of `max` limits callers that come more often than the period to one run for each period.
        let step = period.min(month_after(called_ms));
        lasting(earliest_until.max(until.saturating_add(step - step / SLACK_DIVISOR)))
    })
}

/// The shortest time from a monthly call at `called_ms` to the next. It considers the adjacent months too, because the date
/// may be a day earlier in the caller's zone, and because a call on one of a month's last days is followed by one at the end
/// of the next month.
fn month_after(called_ms: u64) -> u64 {
    const DAY: u64 = 24 * 3_600_000;
    let days = |ms| timestamp(ms).to_zoned_datetime(TimeZone::UTC).days_in_month() as u64;
    days(called_ms.saturating_sub(DAY)).min(days(called_ms.saturating_add(4 * DAY))) * DAY
}

fn by_calendar(calendar: &Calendar, history: &History, called_ms: u64, now_ms: u64) -> Result<Occurrence> {
    let slot = calendar.slot(called_ms).ok_or_else(|| {
        let message = format!(
            "the schedule {calendar} has no time around {}; correct this host's clock",
            timestamp(called_ms)
        );
        Error::new(ErrorKind::Refused, "job", message)
    })?;
    let mut found = Occurrence {
        period_ms: Some(slot.period()),
        until_ms: Some(slot.until()),
        due_ms: Some(slot.due),
        local: calendar.local_time(slot.due),
        ..Occurrence::default()
    };
    let Some(last) = history.last_scheduled() else { return Ok(found) };
    check_date(last, slot.period().max(EARLY_MAX.as_millis() as u64), now_ms)?;
    for (nth, run) in history.scheduled_runs().into_iter().enumerate() {
        let follows_gap = nth == 0 && history.runs.len() >= RUNS_KEPT;
        let due = calendar.slot_of(&run).map(|slot| slot.due);
        // A run in a zone with the same offset is for this very slot, and is counted below.
        if due != Some(slot.due)
            && let Some(message) =
                found.local.as_ref().and_then(|own| calendar.repetition(own, &run, follows_gap))
        {
            found.in_other_zone = Some((run.clone(), message));
            found.starts_in_other_zones += 1;
        }
        // Under other rules for the zone, a run for a later time can be due within this slot. Its success settles this slot too.
        let is_early = run.is_success()
            && run.0.due_ms.is_some_and(|due| (slot.due..slot.next).contains(&due))
            && calendar.slot_by_local_time(&run).is_some();
        match due {
            Some(due) if due == slot.due || due > slot.due && is_early => {
                found.run = found.run.filter(Run::is_success).or(Some(run));
                found.starts += 1;
            }
            Some(due) if due > slot.due => found.overtaken_by = Some(due),
            _ => {}
        }
    }
    found.starts = found.starts.max(history.companion.starts_until(slot.until()));
    Ok(found)
}

/// Fails if a run is dated more than a period in the future, which means that a clock is wrong. Skipping the call would hide
/// the wrong clock until that date, and running could repeat the job on every call.
fn check_date(run: &Run, period: u64, now_ms: u64) -> Result<()> {
    if run.0.start_ms.saturating_sub(now_ms) <= period {
        return Ok(());
    }
    let message = format!(
        "the last run, by {}, is dated {} after this host's time, which is more than the period; correct the clock that is wrong, and \
         if it was that run's, remove the record with `leasehold history --forget`",
        run.owner(),
        format_duration(Duration::from_secs((run.0.start_ms - now_ms) / 1000))
    );
    Err(Error::new(ErrorKind::Refused, "job", message))
}
