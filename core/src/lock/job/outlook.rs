//! Compares a job's history with its calendar: what is due next, and what was missed.

use std::iter::successors;
use std::time::SystemTime;

use super::calendar::{Calendar, Slot};
use super::history::{History, RUNS_KEPT, from_millis, to_millis};

/// An [`Outlook`] lists at most this many missed times.
pub const MISSED_MAX: usize = 100;

/// The state of a job with a [schedule](super::Job::schedule), at one time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outlook {
    /// The cron expression of its last scheduled run.
    pub expression: String,
    /// The IANA name of that expression's time zone.
    pub zone: String,
    /// The next scheduled time.
    pub next_due: SystemTime,
    /// The scheduled times for which no run started, newest first, as far back as the recent runs reach. A time counts as
    /// missed after an hour, or after half of the gap to the next time if that is less.
    pub missed: Vec<SystemTime>,
    /// The first scheduled time after the last success, which is the one that still needs a successful run.
    owed: Slot,
    now_ms: u64,
}

impl Outlook {
    /// Whether the first scheduled time after the last success passed more than an hour ago, or more than half of the gap to
    /// the next time if that is less. A job that is running is overdue only once that next time has passed too.
    pub fn is_overdue(&self, is_running: bool) -> bool {
        self.now_ms > if is_running { self.owed.next } else { self.owed.latest_start() }
    }
}

impl History {
    /// The job's state at `now`; `None` if it has no [schedule](super::Job::schedule), or one that this host cannot read.
    pub fn outlook(&self, now: SystemTime) -> Option<Outlook> {
        let (stored, now_ms) = (self.companion.calendar.as_ref()?, to_millis(now));
        let calendar = Calendar::new(&stored.expression, Some(&stored.zone)).ok()?;
        let after_success = self.last_success().and_then(|run| {
            let ended = run.0.start_ms.saturating_add(run.0.duration_ms.unwrap_or(0));
            calendar.after(ended.max(calendar.slot_of(run)?.due))
        });
        Some(Outlook {
            expression: stored.expression.clone(),
            zone: stored.zone.clone(),
            next_due: calendar.next_after(now)?,
            missed: self.missed(&calendar, stored.since_ms, now_ms),
            owed: calendar.slot(after_success.unwrap_or(stored.since_ms))?,
            now_ms,
        })
    }

    fn missed(&self, calendar: &Calendar, since_ms: u64, now_ms: u64) -> Vec<SystemTime> {
        // Use only the last `RUNS_KEPT` runs, because the history has gaps before them.
        let recent = &self.runs[self.runs.len().saturating_sub(RUNS_KEPT)..];
        let started: Vec<_> = recent.iter().filter_map(|run| Some(calendar.slot_of(run)?.due)).collect();
        let oldest = started.first().map_or(since_ms, |due| since_ms.max(*due));
        let previous = |slot: &Slot| {
            Some(Slot { due: calendar.at_or_before(slot.due.checked_sub(1)?)?, next: slot.due })
        };
        successors(calendar.slot(now_ms), previous)
            .take_while(|slot| slot.due > oldest)
            .filter(|slot| now_ms > slot.latest_start() && !started.contains(&slot.due))
            .take(MISSED_MAX)
            .map(|slot| from_millis(slot.due))
            .collect()
    }
}
