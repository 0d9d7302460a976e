//! The content of a job record: the job's recent runs, as versioned JSON.

use std::collections::HashSet;
use std::fmt;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use super::calendar::implied_due;
use super::companion::Companion;
use super::format::{Unknown, VERSION, decode, encode};
use super::local::LocalTime;
use crate::engine::QueueView;
use crate::error::Result;
use crate::name::Name;
use crate::token::Token;
use crate::url::format_duration;

/// A history has at least this many of the latest runs.
pub const RUNS_KEPT: usize = 20;
/// A job with more [keys](super::Job::once_for) than this stores them in further records, and a call sends a few more requests.
pub const KEYS_KEPT: usize = 1000;
/// The main record keeps the last run of this many keys. Older keys are only in the companion record or the archive.
pub(super) const KEYED_RUNS_KEPT: usize = 50;
/// The longest key, in bytes of UTF-8. A longer owner or [exception type](Run::exception) is cut to the same length.
pub const KEY_BYTES_MAX: usize = 100;

/// How a run ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum End {
    /// A function returned.
    Succeeded,
    /// A function returned an error or raised an exception.
    Failed,
    /// A command exited with this code. Only 0 is a success.
    Exit(i32),
    /// A command was ended by this signal.
    Signal(i32),
    /// The lock was lost, or its maximum hold ended, before the work did.
    LockLost,
    /// The work was interrupted by a signal, a shutdown or a cancellation, so it may be unfinished.
    Stopped,
}

impl End {
    /// Whether the run has done the job.
    pub fn is_success(self) -> bool {
        matches!(self, Self::Succeeded | Self::Exit(0))
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Succeeded => f.write_str("succeeded"),
            Self::Failed => f.write_str("failed"),
            Self::Exit(code) => write!(f, "exit {code}"),
            Self::Signal(signal) => write!(f, "signal {signal}"),
            Self::LockLost => f.write_str("lock lost"),
            Self::Stopped => f.write_str("stopped"),
        }
    }
}

/// One run of a job. Times are on the clock of the host that ran it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run(pub(super) Box<StoredRun>);

/// A run in the stored format. Times are milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct StoredRun {
    pub(super) owner: String,
    #[serde(deserialize_with = "token")]
    pub(super) token: Token,
    pub(super) start_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) duration_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) end: Option<End>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) period_ms: Option<u64>,
    /// If the job has a period or a calendar, calls before this time belong to the run's occurrence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) until_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) at_most_once: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) due_ms: Option<u64>,
    /// If the job's calendar has fixed times, the local time of `due_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) local: Option<LocalTime>,
    /// Set, together with an `end` of `Failed`, to store [`End::Stopped`], because format 1 has no such `end`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) stopped: bool,
    /// Only with an `end` of `Failed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) exception: Option<String>,
    /// Only with an `end` of `LockLost`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) time_limit_ms: Option<u64>,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

fn token<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Token, D::Error> {
    Token::new(u64::deserialize(from)?).ok_or_else(|| serde::de::Error::custom("invalid token"))
}

impl Run {
    /// The [owner](crate::Client::owner) label of the client that ran it, by default `host:pid`.
    pub fn owner(&self) -> &str {
        &self.0.owner
    }

    /// The fencing token with which the run held the job's lock.
    pub fn token(&self) -> Token {
        self.0.token
    }

    /// When it started.
    pub fn started(&self) -> SystemTime {
        from_millis(self.0.start_ms)
    }

    /// The scheduled time that the run belongs to, if the job had a [schedule](super::Job::schedule).
    pub fn scheduled(&self) -> Option<SystemTime> {
        self.0.due_ms.map(from_millis)
    }

    /// How long it took; `None` if no end is recorded.
    pub fn duration(&self) -> Option<Duration> {
        self.0.duration_ms.map(Duration::from_millis)
    }

    /// How it ended; `None` if it is still running, its host died, or its end could not be recorded.
    pub fn end(&self) -> Option<End> {
        if self.0.stopped { Some(End::Stopped) } else { self.0.end }
    }

    /// The type of the exception with which it has [failed](End::Failed), if that is recorded. The message never is, because it can
    /// contain secrets.
    pub fn exception(&self) -> Option<&str> {
        self.0.exception.as_deref()
    }

    /// Its [maximum hold](super::Job::at_most), if it has [lost its lock](End::LockLost) by reaching that.
    pub fn time_limit(&self) -> Option<Duration> {
        self.0.time_limit_ms.map(Duration::from_millis)
    }

    /// Its result for people, such as `exit 0` or `failed: ValueError`. `is_running` matters only if no end is recorded.
    pub fn result(&self, is_running: bool) -> String {
        match (self.end(), self.exception(), self.time_limit()) {
            (None, ..) => if is_running { "running" } else { "no end recorded" }.into(),
            (_, _, Some(limit)) => format!("time limit of {}", format_duration(limit)),
            (Some(end), Some(exception), _) => format!("{end}: {exception}"),
            (Some(end), ..) => end.to_string(),
        }
    }

    /// Whether it has ended with success.
    pub fn is_success(&self) -> bool {
        self.end().is_some_and(End::is_success)
    }

    /// Whether this run's token is that of a holder in the job's queue that does not [look
    /// dead](crate::engine::ClaimView::looks_dead).
    pub fn holds(&self, queue: &QueueView) -> bool {
        queue.claims.iter().any(|claim| claim.token == Some(self.token()) && !claim.looks_dead())
    }

    /// The run's [key](super::Job::once_for).
    pub fn key(&self) -> Option<&str> {
        self.0.key.as_deref()
    }

    /// The [period](super::Job::once_per) of its schedule, or the gap from its [scheduled time](super::Job::schedule) to the next.
    pub fn period(&self) -> Option<Duration> {
        self.0.period_ms.map(Duration::from_millis)
    }
}

/// The recent runs of a job. These are the last [`RUNS_KEPT`] runs, plus the last success, the last scheduled run, and the
/// last run of each of the last 50 keys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct History {
    pub(super) runs: Vec<Run>,
    pub(super) companion: Box<Companion>,
    unknown: Unknown,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    #[serde(default)]
    runs: Vec<StoredRun>,
    #[serde(flatten)]
    unknown: Unknown,
}

impl History {
    /// Reads the record that a [`JobStore`](super::JobStore) has for `name`.
    ///
    /// # Errors
    /// [`Unsupported`](ErrorKind::Unsupported) if a newer version of leasehold wrote it, and [`Corrupt`](ErrorKind::Corrupt)
    /// if it is damaged.
    pub fn parse(name: &Name, record: &str) -> Result<Self> {
        let Stored { runs, unknown, .. } = decode(name, record)?;
        let runs: Vec<_> = runs.into_iter().map(|run| Run(Box::new(run))).collect();
        let mut companion = Box::<Companion>::default();
        companion.count(&runs);
        Ok(Self { runs, companion, unknown })
    }

    pub(super) fn with_companion(mut self, name: &Name, record: Option<&str>) -> Result<Self> {
        let stored = record.map(|record| decode::<Box<Companion>>(name, record)).transpose()?;
        if let Some(stored) = stored.filter(|stored| stored.belongs_to(&self.runs)) {
            self.companion = stored;
            self.companion.count(&self.runs);
        }
        // Restore `due_ms`, because it is optional in format 1.
        if let Some(calendar) = &self.companion.calendar {
            for run in self.runs.iter_mut().filter(|run| run.0.due_ms.is_none()) {
                run.0.due_ms = implied_due(run).filter(|due| *due >= calendar.since_ms);
            }
        }
        Ok(self)
    }

    /// The main record.
    pub(super) fn into_record(self) -> String {
        let runs = self.runs.into_iter().map(|run| *run.0).collect();
        encode(Stored { version: VERSION, runs, unknown: self.unknown }, |stored| {
            let runs = stored.runs.iter_mut().flat_map(|run| {
                run.local.iter_mut().map(|local| &mut local.unknown).chain([&mut run.unknown])
            });
            runs.chain([&mut stored.unknown]).collect()
        })
    }

    /// The runs, oldest first. Their tokens never fall.
    pub fn runs(&self) -> &[Run] {
        &self.runs
    }

    /// The latest run that succeeded, however long ago.
    pub fn last_success(&self) -> Option<&Run> {
        self.runs.iter().rfind(|run| run.is_success())
    }

    /// The latest run that had a [period](Run::period).
    pub fn last_scheduled(&self) -> Option<&Run> {
        self.runs.iter().rfind(|run| run.period().is_some())
    }

    /// Appends a run, and drops the old runs that the history need not keep; the docs of `History` list those that it keeps.
    pub(super) fn push(&mut self, run: Run) {
        self.runs.push(run);
        let (mut keys, mut has_success, mut has_scheduled) = (HashSet::new(), false, false);
        let newest_first = self.runs.iter().rev().enumerate().filter(|(age, run)| {
            let is_last_of_key =
                keys.len() < KEYED_RUNS_KEPT && run.key().is_some_and(|key| keys.insert(key));
            let is_last_success = run.is_success() && !std::mem::replace(&mut has_success, true);
            let is_last_scheduled = run.period().is_some() && !std::mem::replace(&mut has_scheduled, true);
            *age < RUNS_KEPT || is_last_of_key || is_last_success || is_last_scheduled
        });
        self.runs = newest_first.map(|(_, run)| run.clone()).collect();
        self.runs.reverse();
    }
}

pub(super) fn to_millis(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

pub(super) fn from_millis(ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(ms)
}

/// An owner label as a run stores it.
pub(super) fn owner_label(owner: &str) -> String {
    let label = owner.replace(char::is_control, "?");
    label[..label.floor_char_boundary(KEY_BYTES_MAX)].to_owned()
}

/// The type of an exception as a run stores it. A long name keeps its end, which is the most specific part. It has no character
/// that JSON escapes, so that the largest history still fits into a record.
pub(super) fn exception_label(name: &str) -> String {
    let label = name.replace(|c: char| c.is_control() || c == '"' || c == '\\', "?");
    label[label.ceil_char_boundary(label.len().saturating_sub(KEY_BYTES_MAX))..].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;
    use crate::job::RECORD_BYTES_MAX;

    fn parse(record: &str) -> Result<History> {
        History::parse(&Name::new("job").unwrap(), record)
    }

    #[test]
    fn format_1_is_read_and_written_unchanged() {
        let record = concat!(
            r#"{"version":1,"runs":[{"owner":"a:1","token":5,"start_ms":9,"duration_ms":2,"end":{"exit":0},"period_ms":4,"until_ms":11},"#,
            r#"{"owner":"b:2","token":6,"start_ms":12,"duration_ms":0,"end":"lock-lost"},"#,
            r#"{"owner":"c:3","token":7,"start_ms":13,"key":"v2","at_most_once":true}]}"#
        );
        let history = parse(record).unwrap();
        let ends: Vec<_> = history.runs().iter().map(Run::end).collect();
        assert_eq!(ends, [Some(End::Exit(0)), Some(End::LockLost), None]);
        assert_eq!(history.into_record(), record);
    }

    #[test]
    fn a_long_exception_type_keeps_its_last_100_bytes() {
        assert_eq!(
            exception_label(&format!("{}.\nError", "é".repeat(60))),
            format!("{}.?Error", "é".repeat(46))
        );
    }

    #[test]
    fn later_formats_and_damaged_records_are_refused() {
        assert_eq!(parse(r#"{"version":2,"runs":{}}"#).unwrap_err().kind(), ErrorKind::Unsupported);
        for damaged in ["", "{", "[]", r#"{"version":1,"runs":[{"owner":"a","token":0,"start_ms":1}]}"#] {
            assert_eq!(parse(damaged).unwrap_err().kind(), ErrorKind::Corrupt, "{damaged}");
        }
    }

    #[test]
    fn the_largest_history_fits_into_a_record() {
        let run = |key: Option<usize>, period_ms, end| {
            Run(Box::new(StoredRun {
                owner: owner_label(&"\"".repeat(1000)),
                token: Token::new(crate::TOKEN_END - 1).unwrap(),
                start_ms: u64::MAX,
                duration_ms: Some(u64::MAX),
                end: Some(end),
                key: key.map(|key| format!("{key:\"<100}")),
                period_ms,
                until_ms: period_ms,
                at_most_once: true,
                due_ms: period_ms,
                local: None,
                stopped: !End::is_success(end),
                exception: (end == End::Failed).then(|| exception_label(&"\"".repeat(1000))),
                time_limit_ms: None,
                unknown: Unknown::default(),
            }))
        };
        let (mut history, failure) = (History::default(), End::Failed);
        history.push(run(None, None, End::Succeeded));
        history.push(run(None, Some(u64::MAX), failure));
        (0..200).for_each(|key| history.push(run(Some(key.min(99)), None, failure)));
        assert_eq!(history.runs().len(), 2 + (KEYED_RUNS_KEPT - 1) + RUNS_KEPT);
        assert!(history.last_success().is_some() && history.last_scheduled().is_some());
        assert!(history.into_record().len() <= RECORD_BYTES_MAX);
    }
}
