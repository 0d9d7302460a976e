//! A cron expression in a time zone, and the scheduled time that a call belongs to. ADR 45 gives the reasons.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use croner::Cron;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

use super::history::{Run, from_millis, to_millis};
use super::zone::Source;
use super::{dialect, zone};
use crate::error::{Error, ErrorKind, Result};

/// How early a call may come and still count for a scheduled time. The allowance is also limited to a quarter of the
/// gap since the previous scheduled time.
pub const EARLY_MAX: Duration = Duration::from_secs(60);

/// How long after its scheduled time a run may start before it counts as late. Half of the gap to the next scheduled time is
/// the limit instead, if that is shorter.
const LATE_MAX_MS: u64 = 3_600_000;
const EXPRESSION_BYTES_MAX: usize = 500;
/// The start of 2026. A schedule is valid only if it has a scheduled time after this.
pub(super) const REFERENCE_MS: u64 = 1_767_225_600_000;

/// The times at which a job is due; see [`Job::schedule`](super::Job::schedule).
#[derive(Clone)]
pub struct Calendar {
    expression: String,
    cron: Arc<Cron>,
    pub(super) zone: TimeZone,
    pub(super) source: Source,
    /// Whether the time of day has no wildcard.
    pub(super) has_fixed_times: bool,
    /// See [`Calendar::called_by_cron`].
    pub(super) suspects_tz: bool,
}

/// A scheduled time and the one after it, in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Slot {
    pub(super) due: u64,
    pub(super) next: u64,
}

impl Slot {
    pub(super) fn period(self) -> u64 {
        self.next.saturating_sub(self.due)
    }

    /// The time from which calls belong to the next slot.
    pub(super) fn until(self) -> u64 {
        self.next - early(self.period())
    }

    /// After this time, a call is late, and a slot without a start is missed.
    pub(super) fn latest_start(self) -> u64 {
        self.due + (self.period() / 2).min(LATE_MAX_MS)
    }

    /// Whether the run was called for exactly this slot.
    pub(super) fn has(self, run: &Run) -> bool {
        (run.0.until_ms, run.0.period_ms) == (Some(self.until()), Some(self.period()))
    }
}

/// How many milliseconds before a scheduled time a call may come and still count for it, if the previous scheduled time was
/// `period` earlier.
fn early(period: u64) -> u64 {
    (period / 4).min(EARLY_MAX.as_millis() as u64)
}

/// Derives a run's scheduled time from its stored `until_ms` and `period_ms`, for a run that had a calendar.
pub(super) fn implied_due(run: &Run) -> Option<u64> {
    let period = run.0.period_ms?;
    run.0.until_ms?.checked_add(early(period))?.checked_sub(period).filter(|due| due % 1000 == 0)
}

impl Calendar {
    /// Reads a cron expression: the five fields of a crontab or a Kubernetes CronJob, Spring's six with the second first, or a macro
    /// such as `@daily`. `zone` is an IANA name such as `Europe/Berlin`. Without one, a leading `CRON_TZ=ZONE` applies, or else this
    /// host's zone.
    ///
    /// Without a zone, a call fails with [`Refused`](ErrorKind::Refused) if it would repeat a fixed local time that a host in another
    /// zone has run, or if it is late in this host's zone and on time in that of the variable `CRON_TZ`.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) for a bad expression, one that is never due, and an unknown zone.
    pub fn new(expression: &str, zone: Option<&str>) -> Result<Self> {
        let is_legal = |c: char| c.is_ascii_graphic() || c.is_ascii_whitespace();
        if expression.len() > EXPRESSION_BYTES_MAX || !expression.chars().all(is_legal) {
            return Err(invalid(format!(
                "a schedule is a cron expression of at most {EXPRESSION_BYTES_MAX} ASCII characters, such as '0 20 * * 1-5'"
            )));
        }
        let fields: Vec<_> = expression.split_whitespace().collect();
        let inline = fields
            .first()
            .and_then(|first| first.strip_prefix("CRON_TZ=").or_else(|| first.strip_prefix("TZ=")));
        if zone.zip(inline).is_some_and(|(one, other)| one != other) {
            return Err(invalid("the schedule has two time zones; remove the one before its fields".into()));
        }
        let fields = &fields[usize::from(inline.is_some())..];
        let expression = fields.join(" ");
        let cron = dialect::parse(fields)
            .map_err(|why| invalid(format!("the schedule `{expression}` is invalid: {why}")))?;
        let source = if zone.or(inline).is_some() { Source::Given } else { Source::Host };
        let zone = zone.or(inline).map_or_else(zone::host, zone::named)?;
        let calendar = Self {
            expression,
            cron: Arc::new(cron),
            zone,
            source,
            has_fixed_times: dialect::has_fixed_times(fields),
            suspects_tz: false,
        };
        match calendar.after(REFERENCE_MS) {
            Some(_) => Ok(calendar),
            None => {
                Err(invalid(format!("the schedule {calendar} is never due; check its day and its month")))
            }
        }
    }

    /// Declares that the user did not choose the zone, which is the default of a runtime such as the JVM. Not part of the stable API.
    #[doc(hidden)]
    #[must_use]
    pub fn with_assumed_zone(self) -> Self {
        Self { source: Source::Runtime, ..self }
    }

    /// Declares that the caller may be started by cron, which passes the variable `TZ` on but follows `/etc/localtime`. Not part of
    /// the stable API.
    #[doc(hidden)]
    #[must_use]
    pub fn called_by_cron(self) -> Self {
        Self { suspects_tz: true, ..self }
    }

    /// The same expression in another zone.
    pub(super) fn in_zone(&self, zone: TimeZone) -> Self {
        Self { zone, ..self.clone() }
    }

    /// The cron expression, without a zone.
    pub fn expression(&self) -> &str {
        &self.expression
    }

    /// The IANA name of the time zone.
    pub fn zone(&self) -> &str {
        self.zone.iana_name().unwrap_or("UTC")
    }

    /// The scheduled time that a call at `time` belongs to: the latest one, or the next if that is [very near](EARLY_MAX). `None`
    /// outside the years 1970 to 5000.
    pub fn occurrence(&self, time: SystemTime) -> Option<SystemTime> {
        self.slot(to_millis(time)).map(|slot| from_millis(slot.due))
    }

    /// The first scheduled time after `time`.
    pub fn next_after(&self, time: SystemTime) -> Option<SystemTime> {
        self.after(to_millis(time)).map(from_millis)
    }

    /// If a scheduler may interpret the expression or the zone differently in the year after `ms`, describes the difference
    /// and the remedy.
    pub(super) fn ambiguity(&self, ms: u64, is_polling: bool) -> Option<String> {
        // 24 steps of 15 days and an hour visit every month, weekday and hour.
        let samples = (0..24).map(|step| ms + step * 361 * 3_600_000);
        // With fixed times, the time of a call shows whether its scheduler follows `CRON_TZ`, unless the caller polls.
        let suspects_crontab = is_polling || !self.has_fixed_times;
        let by_zone =
            zone::alternatives(&self.zone, self.source, suspects_crontab).find_map(|(zone, text)| {
                let other = self.in_zone(zone);
                let differs = |ms| {
                    other.zone.to_offset(timestamp(ms)) != self.zone.to_offset(timestamp(ms))
                        && other.after(ms) != self.after(ms)
                };
                samples.clone().any(differs).then_some(text)
            });
        dialect::ambiguity(&self.expression, &self.cron)
            .into_iter()
            .chain(by_zone)
            .reduce(|one, other| format!("{one}; also, {other}"))
    }

    /// Detects a scheduler that requires both the day and the weekday to match, where this calendar requires either. Returns
    /// an explanation if the times that were left out between `last` and a call at `ms` are exactly those that match only
    /// one of the two.
    pub(super) fn left_out_days(&self, last: &Run, ms: u64) -> Option<String> {
        let both =
            Self::new(&dialect::with_both_days(&self.expression, &self.cron)?, Some(self.zone())).ok()?;
        let (last, due) = (last.0.due_ms?, self.slot(ms)?.due);
        (both.after(last)? == due && self.after(last)? != due).then(|| {
            format!("the day or the weekday must match here, but the scheduler seems to require both; write '{}' for that", both.expression)
        })
    }

    /// The scheduled time that a call at `ms` belongs to, together with the scheduled time after it.
    pub(super) fn slot(&self, ms: u64) -> Option<Slot> {
        let slot = Slot { due: self.at_or_before(ms)?, next: self.after(ms)? };
        if ms < slot.until() {
            Some(slot)
        } else {
            Some(Slot { due: slot.next, next: self.after(slot.next)? })
        }
    }

    /// The slot that a run was called for; `None` if it had another schedule.
    pub(super) fn own_slot(&self, run: &Run) -> Option<Slot> {
        self.slot(run.0.until_ms?.checked_sub(1)?).filter(|slot| slot.has(run))
    }

    /// The slot that a run counts for. If the run had another schedule, that is the slot in which it started.
    pub(super) fn slot_of(&self, run: &Run) -> Option<Slot> {
        self.slot_by_local_time(run).or_else(|| self.own_slot(run)).or_else(|| self.slot(run.0.start_ms))
    }

    pub(super) fn after(&self, ms: u64) -> Option<u64> {
        millis(&self.cron.find_next_occurrence(&self.local(ms)?, false).ok()?)
    }

    pub(super) fn at_or_before(&self, ms: u64) -> Option<u64> {
        let mut latest = millis(&self.cron.find_previous_occurrence(&self.local(ms)?, true).ok()?)?;
        // Around a daylight saving change, the backward and the forward search can disagree. The forward search decides.
        while let Some(later) = self.after(latest).filter(|later| (latest + 1..=ms).contains(later)) {
            latest = later;
        }
        Some(latest)
    }

    fn local(&self, ms: u64) -> Option<ZonedDateTime> {
        Some(Timestamp::from_second((ms / 1000) as i64).ok()?.to_zoned_datetime(self.zone.clone()))
    }
}

impl fmt::Display for Calendar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` in {}", self.expression, self.zone())
    }
}

impl fmt::Debug for Calendar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Calendar").field(&self.expression).field(&self.zone()).finish()
    }
}

fn millis(time: &ZonedDateTime) -> Option<u64> {
    time.timestamp().as_millisecond().try_into().ok()
}

/// A time in UTC, for a message.
pub(super) fn timestamp(ms: u64) -> Timestamp {
    Timestamp::from_second((ms / 1000) as i64).unwrap_or(Timestamp::MAX)
}

pub(super) fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidInput, "job", message)
}
