//! Recognizes the runs for one fixed local time, such as 03:00 on 2 February, when hosts disagree about its instant. They do if they
//! are in different time zones, or have different editions of one zone's rules. ADR 45 gives the reasons.

use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};

use super::calendar::{Calendar, Slot, timestamp};
use super::format::Unknown;
use super::history::{History, Run};
use super::zone::{self, Source};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// A scheduled time as the wall clock of a zone shows it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct LocalTime {
    zone: String,
    /// The date and the time, counted as if they were in UTC.
    ms: u64,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

impl Calendar {
    fn offset_ms(&self, ms: u64) -> i64 {
        i64::from(self.zone.to_offset(timestamp(ms)).seconds()) * 1000
    }

    /// The local time that a scheduled time stands for; `None` if the time has a wildcard. For a time that daylight saving time
    /// skips, this is the time in the expression, and not the end of the gap.
    pub(super) fn local_time(&self, due: u64) -> Option<LocalTime> {
        let shown = due.checked_add_signed(self.offset_ms(due)).filter(|_| self.has_fixed_times)?;
        let ms = self.in_zone(TimeZone::UTC).at_or_before(shown)?;
        Some(LocalTime { zone: self.zone().to_owned(), ms, unknown: Unknown::default() })
    }

    /// The slot with the run's local time, if the run had this zone, but with other rules.
    pub(super) fn slot_by_local_time(&self, run: &Run) -> Option<Slot> {
        let (local, due) = (run.0.local.as_ref()?, run.0.due_ms?);
        if local.zone != self.zone() || due.checked_add_signed(self.offset_ms(due))? == local.ms {
            return None;
        }
        // The offset may change around that time, so try both the earlier and the later one.
        [due.saturating_sub(DAY_MS), due.saturating_add(DAY_MS)]
            .into_iter()
            .filter_map(|ms| self.slot(local.ms.checked_add_signed(-self.offset_ms(ms))?))
            .find(|slot| self.local_time(slot.due).as_ref() == Some(local))
    }

    /// If the caller gave no zone, and `run` was for the local time `own` in another zone, explains why the call must fail.
    /// `follows_gap` says that the history has dropped the runs before `run`, which then stands for all earlier times too.
    pub(super) fn repetition(&self, own: &LocalTime, run: &Run, follows_gap: bool) -> Option<String> {
        let covers = |other: &&LocalTime| other.ms == own.ms || follows_gap && other.ms > own.ms;
        let other = run.0.local.as_ref().filter(covers).filter(|other| other.zone != own.zone)?;
        (self.source != Source::Given).then(|| {
            format!(
                "{} has already run this job for {} in the time zone {}, and this host would repeat it in {}; give the schedule the \
                 same zone on every host, as with `--timezone {}`, and start it by that zone's clock",
                run.owner(),
                timestamp(other.ms).to_string().replace('T', " ").trim_end_matches('Z'),
                other.zone,
                own.zone,
                other.zone
            )
        })
    }

    /// If the caller gave no zone, and a late call at `ms` is on time in a zone that cron may follow, explains why the call must
    /// fail.
    pub(super) fn crontab_conflict(&self, ms: u64) -> Option<String> {
        let of_crontab = zone::of_crontab().filter(|_| self.has_fixed_times).map(|zone| {
            let name = zone.iana_name().unwrap_or("UTC").to_owned();
            (zone, name, "the zone of the variable CRON_TZ")
        });
        let of_host = self.suspects_tz.then(zone::behind_variable).flatten().map(|(zone, name)| {
            (zone, name, "the zone of /etc/localtime, which cron follows instead of the variable TZ")
        });
        let (_, name, origin) = [of_crontab, of_host].into_iter().flatten().find(|(zone, ..)| {
            self.source != Source::Given
                && self.in_zone(zone.clone()).slot(ms).is_some_and(|slot| ms < slot.latest_start())
        })?;
        Some(format!(
            "this call is late for the schedule {self}, but on time in {name}, {origin}; give the schedule its scheduler's zone, as \
             with `--timezone {name}`"
        ))
    }
}

impl History {
    /// The runs that had a period or a calendar. Release 0.8 stores no local time, so for its runs it is that of the stored
    /// calendar's nearest time.
    pub(super) fn scheduled_runs(&self) -> Vec<Run> {
        let mut runs: Vec<_> = self.runs.iter().filter(|run| run.period().is_some()).cloned().collect();
        if let Some(stored) = &self.companion.calendar
            && runs.iter().any(|run| run.0.local.is_none())
            && let Ok(calendar) = Calendar::new(&stored.expression, Some(&stored.zone))
            && calendar.has_fixed_times
        {
            for run in runs.iter_mut().filter(|run| run.0.local.is_none()) {
                let Some(due) = run.0.due_ms.filter(|due| *due >= stored.since_ms) else { continue };
                let times = [calendar.at_or_before(due), calendar.after(due)].into_iter().flatten();
                let nearest = times.min_by_key(|time| time.abs_diff(due));
                let nearest = nearest.filter(|time| time.abs_diff(due) <= 2 * HOUR_MS);
                run.0.local = nearest.and_then(|time| calendar.local_time(time));
            }
        }
        runs
    }
}
