//! The file for node_exporter's textfile collector: the result of the last run that ended, and this run's metrics.

use std::fmt::Write as _;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use leasehold::Clock;
use leasehold::clock::BootClock;
use metrics_exporter_prometheus::formatting::sanitize_label_value;

use crate::exit::{End, Failure};
use crate::output::printable;

/// The gauges that outlive a run, with their descriptions.
const LAST_RUN: [(&str, &str); 3] = [
    ("leasehold_run_last_exit_code", "Exit code of the last run that ended."),
    ("leasehold_run_last_end_timestamp_seconds", "When the last run ended."),
    ("leasehold_run_last_success_timestamp_seconds", "When CMD last ran under the lock and exited with 0."),
];
/// They are at the start of the file, within this many bytes.
const HEAD_BYTES: u64 = 4096;

/// New values for [`LAST_RUN`]. `None` keeps the value in the file.
type LastRun = [Option<u64>; LAST_RUN.len()];

/// Errors are messages for the user.
pub(super) struct Textfile {
    path: PathBuf,
    /// Whether the final content is written. It is locked during a write.
    finished: Mutex<bool>,
}

impl Textfile {
    /// Writes the file once, so that a bad path is an error before the lock is taken.
    pub(super) fn create(path: &Path) -> Result<Self, String> {
        let file = Self { path: path.into(), finished: Mutex::new(false) };
        file.update("").map(|()| file)
    }

    /// The value of the label `textfile`. node_exporter rejects a series that is in two files.
    pub(super) fn label(&self) -> String {
        self.path.file_stem().unwrap_or_default().to_string_lossy().into_owned()
    }

    pub(super) fn update(&self, samples: &str) -> Result<(), String> {
        let finished = self.finished.lock().unwrap_or_else(PoisonError::into_inner);
        if *finished { Ok(()) } else { self.write(samples, LastRun::default()) }
    }

    pub(super) fn finish(&self, samples: &str, end: &Result<End, Failure>) -> Result<(), String> {
        let code = match end {
            Ok(End::Code(code)) | Err(Failure { code, .. }) => *code,
            Ok(End::Signal(signal)) => 128 | signal,
        };
        let now = BootClock.wall_micros() / 1_000_000;
        // A busy lock is no success, also with `--conflict-exit-code 0`.
        let success = matches!(end, Ok(End::Code(0))).then_some(now);
        let mut finished = self.finished.lock().unwrap_or_else(PoisonError::into_inner);
        *finished = true;
        self.write(samples, [Some(code.into()), Some(now), success])
    }

    fn write(&self, samples: &str, last_run: LastRun) -> Result<(), String> {
        let written = self.head().and_then(|head| self.replace(&(self.gauges(&head, last_run) + samples)));
        written.map_err(|error| {
            let path = self.path.to_string_lossy();
            format!(
                "cannot write metrics to `{}`: {error}; give `--metrics-file` a file in a directory that this user can write to",
                printable(&path)
            )
        })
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

    /// Replaces the file atomically. node_exporter ignores the temporary file, because it does not end in `.prom`.
    fn replace(&self, text: &str) -> io::Result<()> {
        let name = format!(".leasehold-{}-{}.tmp", std::process::id(), BootClock.now().as_nanos());
        let temporary = self.path.with_file_name(name);
        let mut file = File::create_new(&temporary)?;
        // node_exporter runs as another user, and the job may have a strict umask. Some file systems have no modes.
        let _ = file.set_permissions(Permissions::from_mode(0o644));
        let replaced = file.write_all(text.as_bytes()).and_then(|()| fs::rename(&temporary, &self.path));
        if replaced.is_err() {
            let _ = fs::remove_file(&temporary);
        }
        replaced
    }
}
