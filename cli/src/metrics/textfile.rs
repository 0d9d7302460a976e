//! The file for node_exporter's textfile collector. It holds the result of the last run that ended, the number of locks that
//! all runs have lost, and this run's other metrics. A process that has skipped its command, or may still skip it, changes
//! nothing that another process has written.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};

use leasehold::Clock;
use leasehold::clock::BootClock;
use leasehold::metrics::raw::LOST;
use leasehold_core::sync::Unpoisoned;
use metrics_exporter_prometheus::formatting::sanitize_label_value;

use super::{IS_STOPPED, NEXT_SUCCESS, losses};
use crate::exit::{CANNOT_CREATE, End, Failure};
use crate::output::{printable, warning};

/// The gauges that outlive a run, with their descriptions.
const LAST_RUN: [(&str, &str); 4] = [
    ("leasehold_run_last_exit_code", "Exit code of the last run that ended."),
    ("leasehold_run_last_end_timestamp_seconds", "When the last run ended."),
    ("leasehold_run_last_success_timestamp_seconds", "When CMD last ran under the lock and exited with 0."),
    ("leasehold_run_next_success_timestamp_seconds", "By when the schedule expects the next success."),
];
/// How many bytes of the existing file are read. The `LAST_RUN` gauges and the loss counters come first, within this limit.
const HEAD_BYTES: u64 = 1 << 20;
/// How often, and at which interval, a write tries to lock the directory.
const LOCK_TRIES: (u32, Duration) = (200, Duration::from_millis(5));

/// New values for [`LAST_RUN`]. `None` keeps the value in the file.
type LastRun = [Option<u64>; LAST_RUN.len()];

/// The file that `--metrics-file` names. The errors that its methods return are messages for the user.
pub(super) struct Textfile {
    path: PathBuf,
    /// What this process has written so far. The mutex is held for the whole of a write.
    written: Mutex<Written>,
}

#[derive(Default)]
struct Written {
    /// Whether the final content is written.
    finished: bool,
    /// For each series, how many of this run's lost locks have already been added to the file's total.
    losses: BTreeMap<String, u64>,
    /// The content that this process wrote last.
    text: String,
}

impl Textfile {
    /// Tries a write, so that a bad path is an error before the lock is taken. A full disk is not an error, because the job
    /// may be the one that frees space.
    pub(super) fn create(path: &Path) -> Result<Self, Failure> {
        let file = Self { path: path.into(), written: Mutex::default() };
        match file.write(&mut Written::default(), "", LastRun::default(), true) {
            Err(error) if is_full(&error) => warning(file.explain(&error)),
            Err(error) => return Err(Failure::new(CANNOT_CREATE, file.explain(&error))),
            Ok(()) => {}
        }
        Ok(file)
    }

    /// The value of the label `textfile`, which is the file's name without `.prom`. The label keeps the series of different
    /// files apart, because node_exporter rejects a series that is in two files.
    pub(super) fn label(&self) -> String {
        self.path.file_stem().unwrap_or_default().to_string_lossy().into_owned()
    }

    pub(super) fn update(&self, samples: &str, may_be_skipped: bool) -> Result<(), String> {
        let mut written = self.written.lock().unpoisoned();
        if written.finished {
            return Ok(());
        }
        self.write(&mut written, samples, LastRun::default(), may_be_skipped)
            .map_err(|error| self.explain(&error))
    }

    pub(super) fn finish(&self, samples: &str, end: &Result<End, Failure>) -> Result<(), String> {
        let code = match end {
            Ok(End::Code(code) | End::Skipped(code)) | Err(Failure { code, .. }) => *code,
            Ok(End::Signal(signal)) => 128 | signal,
        };
        let now = BootClock.wall_micros() / 1_000_000;
        let success = (matches!(end, Ok(End::Code(0))) && !IS_STOPPED.load(Relaxed)).then_some(now);
        let next = success
            .and(NEXT_SUCCESS.get())
            .and_then(|time| Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs()));
        let mut written = self.written.lock().unpoisoned();
        written.finished = true;
        let (last_run, is_skipped) =
            ([Some(code.into()), Some(now), success, next], matches!(end, Ok(End::Skipped(_))));
        self.write(&mut written, samples, last_run, is_skipped).map_err(|error| self.explain(&error))
    }

    /// Writes the file. If `only_own` is set and another process wrote the current content, leaves the file as it is and only
    /// checks that writing is possible.
    fn write(
        &self,
        written: &mut Written,
        samples: &str,
        last_run: LastRun,
        only_own: bool,
    ) -> io::Result<()> {
        let _lock = self.lock_directory();
        let head = self.head()?;
        if only_own && head != written.text {
            return self.with_temporary(&head, |temporary| fs::remove_file(temporary));
        }
        let kept = self.gauges(&head, last_run) + &self.total_losses(&head, samples, written);
        let text = kept + &without_losses(samples);
        self.with_temporary(&text, |temporary| fs::rename(temporary, &self.path))?;
        written.losses = losses(samples).map(|(series, count)| (series.to_owned(), count)).collect();
        written.text = text;
        Ok(())
    }

    fn explain(&self, error: &io::Error) -> String {
        let remedy = if is_full(error) {
            "its disk is full; free some space or inodes, or raise the quota"
        } else {
            "give `--metrics-file` a file in a directory that this user can write to"
        };
        format!("cannot write metrics to `{}`: {error}; {remedy}", printable(&self.path.to_string_lossy()))
    }

    /// Keeps other runs from writing between this run's read and its rename. The wait is limited, because another run may be
    /// suspended.
    fn lock_directory(&self) -> Option<File> {
        let directory = File::open(self.path.with_file_name(".")).ok()?;
        for _ in 0..LOCK_TRIES.0 {
            match directory.try_lock() {
                Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_TRIES.1),
                locked => return locked.ok().map(|()| directory),
            }
        }
        None
    }

    /// The start of the current file. It is read for each write, because an overlapping run may have ended since.
    fn head(&self) -> io::Result<String> {
        let mut head = Vec::new();
        match fs::symlink_metadata(&self.path) {
            Ok(metadata) if metadata.is_file() => {
                File::open(&self.path)?.take(HEAD_BYTES).read_to_end(&mut head)?;
            }
            Ok(_) => return Err(io::Error::other("it is not a regular file")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(String::from_utf8_lossy(&head).into_owned())
    }

    fn gauges(&self, head: &str, last_run: LastRun) -> String {
        let (label, mut text) = (sanitize_label_value(&self.label()), String::new());
        for ((name, help), new) in LAST_RUN.into_iter().zip(last_run) {
            let old = || head.lines().find(|line| line.starts_with(name))?.rsplit(' ').next()?.parse().ok();
            if let Some(value) = new.or_else(old) {
                let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} gauge");
                let _ = writeln!(text, "{name}{{textfile=\"{label}\"}} {value}");
            }
        }
        text
    }

    /// Adds this run's new losses to those in the file, because the next run may start before a scrape has seen them.
    fn total_losses(&self, head: &str, samples: &str, written: &Written) -> String {
        // Keep only the series with this file's label, because a file that was copied contains those of another job.
        let label = format!("textfile=\"{}\"", sanitize_label_value(&self.label()));
        let mut totals: BTreeMap<_, _> = losses(head).filter(|(series, _)| series.contains(&label)).collect();
        for (series, count) in losses(samples) {
            let new = count.saturating_sub(written.losses.get(series).copied().unwrap_or(0));
            let total = totals.entry(series).or_default();
            *total = total.saturating_add(new);
        }
        let mut text = String::new();
        if !totals.is_empty() {
            // Do not change this description: node_exporter requires the same one in all files, including those that
            // earlier releases have written.
            let _ =
                writeln!(text, "# HELP {LOST} Locks that ended before their release.\n# TYPE {LOST} counter");
        }
        for (series, total) in totals {
            let _ = writeln!(text, "{series} {total}");
        }
        text
    }

    /// Writes a temporary file, which `finish` renames or removes. node_exporter ignores it, because it does not end in `.prom`.
    fn with_temporary(&self, text: &str, finish: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let name = format!(".leasehold-{}-{}.tmp", std::process::id(), BootClock.now().as_nanos());
        let temporary = self.path.with_file_name(name);
        let mut file = File::create_new(&temporary)?;
        // node_exporter runs as another user, and the job may have a strict umask. Some file systems have no modes.
        let _ = file.set_permissions(Permissions::from_mode(0o644));
        let result = file.write_all(text.as_bytes()).and_then(|()| finish(&temporary));
        if result.is_err() {
            let _ = fs::remove_file(&temporary);
        }
        result
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn without_losses(samples: &str) -> String {
    let is_loss =
        |line: &str| line.trim_start_matches("# HELP ").trim_start_matches("# TYPE ").starts_with(LOST);
    samples.split_inclusive('\n').filter(|line| !is_loss(line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_add_up_over_later_and_overlapping_runs() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("job.prom");
        let samples = |count| format!("# TYPE {LOST} counter\n{LOST}{{textfile=\"job\"}} {count}\nother 7\n");
        let total =
            || losses(&fs::read_to_string(&path).unwrap()).map(|(_, count)| count).collect::<Vec<_>>();
        let [holder, waiter] = [(); 2].map(|()| Textfile::create(&path).unwrap());
        holder.update(&samples(1), false).unwrap();
        holder.finish(&samples(1), &Ok(End::Code(0))).unwrap();
        waiter.update(&samples(0), false).unwrap();
        assert_eq!(total(), [1]);
        let next = Textfile::create(&path).unwrap();
        assert_eq!(total(), [1]);
        next.update(&samples(2), false).unwrap();
        assert_eq!(total(), [3]);
        let text = fs::read_to_string(&path).unwrap();
        assert!(
            text.matches(&format!("# TYPE {LOST}")).count() == 1 && text.ends_with("other 7\n"),
            "{text}"
        );
    }
}
