//! The companion: a job's second record, `NAME#leasehold-job`. It stores the job's calendar, its latest keys, and how often
//! each occurrence was started.
//!
//! These cannot go into the main record, because release 0.9 drops unknown fields when it writes it. A start
//! writes the companion first. The companion summarizes only runs that the main record already has, so a crash between the
//! two writes cannot mark an occurrence as settled.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh64::xxh64;

use super::format::{Unknown, VERSION, encode};
use super::history::{End, KEYS_KEPT, RUNS_KEPT, Run, StoredRun};
use crate::name::{JOB_SUFFIX, NAME_BYTES_MAX, Name};
use crate::token::Token;

/// The bit of `warned_ms` that marks a job with an [archive](super::archive). Scheduled times are whole seconds, so it is free.
const HAS_ARCHIVE: u64 = 1;

pub(super) fn name_of(job: &Name) -> Name {
    with_suffix(job, JOB_SUFFIX, JOB_SUFFIX.len())
}

/// The job's name with a suffix. If the name leaves fewer than `room` bytes for that, a hash replaces its end.
pub(super) fn with_suffix(job: &Name, suffix: &str, room: usize) -> Name {
    let (job, limit) = (job.as_str(), NAME_BYTES_MAX - room);
    let name = if job.len() <= limit {
        format!("{job}{suffix}")
    } else {
        format!("{}{:016x}{suffix}", &job[..job.floor_char_boundary(limit - 16)], hash(job))
    };
    Name::new(&name).expect("the suffix fits")
}

pub(super) fn is_companion(name: &Name) -> bool {
    name.as_str().ends_with(JOB_SUFFIX)
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Companion {
    version: u32,
    /// A placeholder: one successful run without a period, with the token and the time of the start that wrote this record.
    /// The stored format has it so that a companion also reads as a main record that is never overdue.
    runs: Vec<StoredRun>,
    pub(super) calendar: Option<StoredCalendar>,
    /// The token and the start time of the last run that is included in `latest` and `keys`.
    counted: (u64, u64),
    /// The `until_ms` of the latest occurrence with a period, and how often that occurrence was started.
    latest: (u64, u32),
    /// The latest `once_for` keys, in the order of their last runs.
    pub(super) keys: Vec<Key>,
    /// The latest scheduled time for which a call has emitted the warning that it came late and was skipped. It also
    /// has the bit [`HAS_ARCHIVE`].
    #[serde(skip_serializing_if = "Option::is_none")]
    warned_ms: Option<u64>,
    /// Whether this start has found that the archive is gone.
    #[serde(skip)]
    pub(super) has_lost_archive: bool,
    /// The archive has all keys with a token below this one, according to the index that this start has committed.
    #[serde(skip)]
    archived_below: u64,
    #[serde(flatten)]
    unknown: Unknown,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct StoredCalendar {
    pub(super) expression: String,
    pub(super) zone: String,
    /// The first scheduled time that ran with this calendar.
    pub(super) since_ms: u64,
    /// Whether a start has already warned that this calendar is ambiguous.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_warned: bool,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

/// The last run for one `once_for` key. It is stored as 43 hexadecimal digits, so that [`KEYS_KEPT`] of these
/// fit into a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct Key {
    pub(super) hash: u64,
    pub(super) token: Token,
    pub(super) start_secs: u64,
    pub(super) starts: u32,
    pub(super) is_success: bool,
    at_most_once: bool,
}

impl From<Key> for String {
    fn from(key: Key) -> Self {
        let flags = u8::from(key.is_success) | u8::from(key.at_most_once) << 1;
        let (start, starts) = (key.start_secs.min(0xf_ffff_ffff), key.starts.min(0xfff));
        format!("{:016x}{:014x}{start:09x}{starts:03x}{flags:x}", key.hash, key.token.get())
    }
}

impl TryFrom<String> for Key {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let field = |from: usize, to: usize| {
            text.get(from..to).and_then(|digits| u64::from_str_radix(digits, 16).ok()).ok_or("invalid key")
        };
        let flags = field(42, 43)?;
        Ok(Self {
            hash: field(0, 16)?,
            token: Token::new(field(16, 30)?).ok_or("invalid token")?,
            start_secs: field(30, 39)?,
            starts: field(39, 42)? as u32,
            is_success: flags & 1 != 0,
            at_most_once: flags & 2 != 0,
        })
    }
}

pub(super) fn hash(key: &str) -> u64 {
    xxh64(key.as_bytes(), 0)
}

impl Companion {
    /// Whether this companion was written for these runs. Stored data can also have a companion that is left over from a
    /// forgotten job of the same name.
    pub(super) fn belongs_to(&self, runs: &[Run]) -> bool {
        runs.len() >= RUNS_KEPT
            || runs
                .first()
                .zip(self.runs.first())
                .is_some_and(|(oldest, writer)| oldest.token() <= writer.token)
    }

    pub(super) fn is_stored(&self) -> bool {
        !self.runs.is_empty()
    }

    /// Adds the runs of the main record to the counts. This is idempotent.
    pub(super) fn count(&mut self, runs: &[Run]) {
        let counted = self.counted;
        for run in runs {
            let position = (run.token().get(), run.0.start_ms);
            // Skip the runs before the last counted one. That one is processed again, because it may have ended since.
            if position.0 < counted.0 {
                continue;
            }
            let new = u32::from(position > counted);
            self.counted = self.counted.max(position);
            if let Some(until) = run.0.until_ms.filter(|_| new > 0) {
                self.latest = (until, self.starts_until(until).saturating_add(1));
            }
            if let Some(hash) = run.key().map(hash) {
                let earlier =
                    self.keys.iter().rposition(|key| key.hash == hash).map(|at| self.keys.remove(at));
                self.keys.push(Key {
                    hash,
                    token: run.token(),
                    start_secs: run.0.start_ms / 1000,
                    starts: earlier.map_or(1, |key| key.starts + new),
                    is_success: run.is_success(),
                    at_most_once: run.0.at_most_once,
                });
            }
        }
    }

    /// How often the occurrence that lasts until `until_ms` was started. Returns 0 unless it is the latest occurrence.
    pub(super) fn starts_until(&self, until_ms: u64) -> u32 {
        if self.latest.0 == until_ms { self.latest.1 } else { 0 }
    }

    /// What is remembered of a key's last run, and how often the key was started.
    pub(super) fn key(&self, key: &str) -> Option<(Run, u32)> {
        let hash = hash(key);
        let found = self.keys.iter().rfind(|key| key.hash == hash)?;
        let end = if found.is_success { End::Succeeded } else { End::Failed };
        let run = StoredRun {
            key: Some(key.to_owned()),
            at_most_once: found.at_most_once,
            ..summary("an earlier caller", found.token, found.start_secs * 1000, end)
        };
        Some((Run(Box::new(run)), found.starts))
    }

    pub(super) fn has_archive(&self) -> bool {
        self.warned_ms.is_some_and(|bits| bits & HAS_ARCHIVE != 0)
    }

    /// Notes that the archive has all keys with a token below `pending`.
    pub(super) fn mark_archive(&mut self, pending: u64) {
        self.archived_below = pending;
        *self.warned_ms.get_or_insert(0) |= HAS_ARCHIVE;
    }

    /// Whether the job has an archive, or needs one for its next key.
    pub(super) fn needs_archive(&self) -> bool {
        self.has_archive() || self.keys.len() >= KEYS_KEPT
    }

    /// How many of the oldest keys do not fit, depending on whether a start adds one.
    pub(super) fn excess(&self, adds_key: bool) -> usize {
        (self.keys.len() + usize::from(adds_key)).saturating_sub(KEYS_KEPT)
    }

    /// Drops the archived keys, except for those of `runs` and the one that starts now, whose counts can still change. Then it drops
    /// the oldest keys that do not fit, which must be in the archive too.
    pub(super) fn make_room(&mut self, key: Option<&str>, runs: &[Run]) {
        // Until the last start has reached the main record, it or an earlier one may still do so, and then needs its key's count.
        if self.runs.first().is_some_and(|writer| (writer.token.get(), writer.start_ms) == self.counted) {
            let in_use: Vec<_> = runs.iter().filter_map(Run::key).chain(key).map(hash).collect();
            self.keys.retain(|key| key.token.get() >= self.archived_below || in_use.contains(&key.hash));
        }
        let excess = self.excess(key.is_some_and(|key| self.key(key).is_none()));
        self.keys.drain(..excess);
    }

    /// The record that the start of `run` writes.
    pub(super) fn into_record(self, run: &Run) -> String {
        let runs = vec![summary("leasehold", run.token(), run.0.start_ms, End::Succeeded)];
        Self { version: VERSION, runs, ..self }.encode()
    }

    fn encode(self) -> String {
        encode(self, |companion| {
            let calendar = companion.calendar.iter_mut().map(|calendar| &mut calendar.unknown);
            calendar.chain([&mut companion.unknown]).collect()
        })
    }
}

/// Returns `record` with a note that the warning about a late call has been emitted for the scheduled time `due_ms`. `None` if
/// the record is damaged.
pub(super) fn with_warning(record: &str, due_ms: u64) -> Option<String> {
    let old: Companion = serde_json::from_str(record).ok()?;
    let warned_ms = Some(due_ms | (old.warned_ms.unwrap_or(0) & HAS_ARCHIVE));
    Some(Companion { warned_ms, ..old }.encode())
}

/// Returns `record` without the keys that have these hashes. `None` if the record is damaged.
pub(super) fn without_keys(record: &str, hashes: &HashSet<u64>) -> Option<String> {
    let mut companion: Companion = serde_json::from_str(record).ok()?;
    companion.keys.retain(|key| !hashes.contains(&key.hash));
    Some(companion.encode())
}

fn summary(owner: &str, token: Token, start_ms: u64, end: End) -> StoredRun {
    StoredRun {
        owner: owner.to_owned(),
        token,
        start_ms,
        duration_ms: None,
        end: Some(end),
        key: None,
        period_ms: None,
        until_ms: None,
        at_most_once: false,
        due_ms: None,
        local: None,
        stopped: false,
        exception: None,
        time_limit_ms: None,
        unknown: Unknown::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::{History, RECORD_BYTES_MAX};

    #[test]
    fn the_largest_companion_fits_into_a_record_and_is_a_history_in_format_1() {
        let token = Token::new(crate::TOKEN_END - 1).unwrap();
        let key = Key {
            hash: u64::MAX,
            token,
            start_secs: u64::MAX,
            starts: u32::MAX,
            is_success: true,
            at_most_once: true,
        };
        let calendar = Some(StoredCalendar {
            expression: "*".repeat(500),
            zone: "z".repeat(255),
            since_ms: u64::MAX,
            has_warned: true,
            unknown: Unknown::default(),
        });
        let companion = Companion { calendar, keys: vec![key; KEYS_KEPT], ..Companion::default() };
        let record = companion.into_record(&Run(Box::new(summary("a", token, u64::MAX, End::Failed))));
        assert!(record.len() + 100 <= RECORD_BYTES_MAX, "{}", record.len());
        let history = History::parse(&Name::new("job").unwrap(), &record).unwrap();
        assert!(history.last_success().is_some() && history.last_scheduled().is_none());
    }

    #[test]
    fn the_stored_form_of_a_key_is_stable() {
        // The hash is XXH64 of `a`.
        let text = "d24ec4f1a98c6e5b000000000000050000000090032";
        let key = Key::try_from(text.to_owned()).unwrap();
        let (run, starts) = Companion { keys: vec![key], ..Companion::default() }.key("a").unwrap();
        assert_eq!((run.token().get(), run.0.start_ms, starts), (5, 9000, 3));
        assert!(run.0.at_most_once && !run.is_success());
        assert_eq!(String::from(key), text);
        Key::try_from(text[..42].to_owned()).unwrap_err();
    }
}
