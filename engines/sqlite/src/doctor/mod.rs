//! The checks of `leasehold doctor`: the SQLite library, the path and the files. Some also run when the engine opens.
//!
//! `default_files` has the check that direct clients and the lock service do not each use their own default file.

mod default_files;

use std::fs;
use std::path::Path;

use leasehold_core::Result;
use leasehold_core::examine::{Finding, Severity};

use crate::config::{Config, Create};
use crate::connection::context::Context;
use crate::connection::paths::Paths;
use crate::connection::store::{Store, WAIT_MAX};
use crate::schema::RecordKey;
use crate::system::files::LOG;
use crate::{error, system};

/// `doctor` warns if the write-ahead log is larger than this. Checkpoints normally keep it below a quarter of this
/// size.
const LOG_BYTES_MAX: u64 = 256 << 20;
/// `doctor` warns if less disk space is free, because the write-ahead log needs room to grow between checkpoints.
const FREE_BYTES_MIN: u64 = 64 << 20;
/// `doctor` warns if fewer inodes are free, because each client creates files when it opens the database.
const FREE_INODES_MIN: u128 = 100;
/// `doctor` warns if the last token, read as a time in microseconds, is further ahead of the wall clock than this. A
/// small lead is normal: after each restart of the machine, tokens skip to the reserved ceiling, which adds up to about
/// a second.
const LEAD_SECONDS_MAX: u64 = 60;

/// Checks the linked SQLite version. The application's other dependencies can force an old rusqlite, and with it an old
/// SQLite.
pub(crate) fn library() -> Finding {
    let found = format!("this program links SQLite {}", rusqlite::version());
    if rusqlite::version_number() >= 3_051_003 {
        return Finding::fine("version", found);
    }
    let message = format!(
        "{found}; before 3.51.3, a rare race between a checkpoint and a write (the WAL-reset bug) can lose a stored lock or \
         corrupt the file"
    );
    Finding::new("version", Severity::Warning, message, "update rusqlite, or use a server engine")
}

/// The checks that run when the engine opens.
pub(crate) fn at_open(config: &Config, paths: &Paths) -> Vec<Finding> {
    [library()]
        .into_iter()
        .chain(config.warnings.iter().cloned())
        // Service mode omits this warning, because the service would repeat it to every client long after the other
        // default file was closed.
        .chain(config.other_default_in_use().filter(|_| !config.service))
        .chain(config.service.then(|| service_persistence(system::is_in_memory(&paths.peers))))
        .collect()
}

/// Runs all checks. `store` must be a separate connection, because its busy timeout is changed.
pub(crate) fn all(store: &Store, context: &Context, config: &Config) -> Result<Vec<Finding>> {
    let paths = &context.paths;
    let (fail, io) =
        (|e| error::sqlite("examine", &paths.path, e), |e| error::file("examine", &paths.path, e));
    store.sql.set_busy_timeout(WAIT_MAX).map_err(fail)?;
    let (meta, setting) =
        (store.sql.meta().map_err(fail)?, store.sql.value(RecordKey::Setting).map_err(fail)?);
    let directory = paths.path.parent().unwrap_or(&paths.peers);
    let (free_bytes, free_inodes) = system::free_space(directory).map_err(io)?;
    let mut findings = at_open(config, paths);
    findings.extend([
        lock_space(&paths.path, config, system::hard_links(&paths.path).map_err(io)?),
        clock(meta.token.saturating_sub(context.env.clock.wall_micros()) / 1_000_000),
    ]);
    findings.extend(
        (!config.service).then(|| {
            persistence(system::is_in_memory(directory), setting.as_deref().is_some_and(has_offset))
        }),
    );
    findings.extend(leasehold_core::system::mode(&fs::metadata(directory).map_err(io)?).map(rights));
    findings.extend([
        free_space(free_bytes),
        log_size(fs::metadata(paths.companion(LOG)).map_or(0, |log| log.len())),
    ]);
    findings.extend(free_inodes.and_then(few_inodes));
    Ok(findings)
}

fn lock_space(path: &Path, config: &Config, links: u64) -> Finding {
    let path = path.display();
    let (severity, message, remedy) = if links > 1 {
        (
            Severity::Unsafe,
            format!(
                "`{path}` has {links} hard links: processes that open another one use another log, and are not excluded"
            ),
            "delete the other links, and use symbolic links",
        )
    } else if config.create == Create::FileAndDirectory && !config.service {
        (
            Severity::Warning,
            format!(
                "`{path}` is this user's default file: the same job is not excluded if it runs as another user, under `sudo` or \
                 on another machine"
            ),
            "name the file in the URL, in a directory that all its users can write, or use a server engine",
        )
    } else if config.path.is_relative() {
        (
            Severity::Warning,
            format!(
                "the path is relative: processes in other directories do not use `{path}`, and are not excluded"
            ),
            "write an absolute path",
        )
    } else {
        return Finding::fine("lock-space", format!("the locks are in `{path}`, on a local file system"));
    };
    Finding::new("lock-space", severity, message, remedy)
}

fn clock(lead_seconds: u64) -> Finding {
    if lead_seconds <= LEAD_SECONDS_MAX {
        return Finding::fine(
            "clock",
            "the wall clock keeps up with the tokens, so they rise even if the file is lost",
        );
    }
    let message = format!(
        "the last token is {lead_seconds} s ahead of the wall clock, so tokens fall if the file is lost"
    );
    Finding::new(
        "clock",
        Severity::Warning,
        message,
        "correct the clock if it is wrong; otherwise keep the file",
    )
}

/// Whether the stored JSON `setting` has a nonzero token offset. That offset is added to the tokens of locks that were
/// moved here from another engine, so that they keep rising. The setting also holds this engine's identity for routing,
/// but losing that is harmless.
fn has_offset(setting: &str) -> bool {
    setting.split("\"offset\":").skip(1).any(|value| !value.starts_with('0'))
}

/// Warns if a direct client's database is in memory and stores a token offset for locks moved from another engine. Only
/// that offset must survive a restart of the machine, because the restart ends all holders, and tokens continue from
/// the wall clock.
fn persistence(in_memory: bool, has_offset: bool) -> Finding {
    match (in_memory, has_offset) {
        (false, _) => Finding::fine(
            "persistence",
            "the file is on a disk, and tokens are flushed before they are issued",
        ),
        (true, false) => Finding::fine(
            "persistence",
            "the file is in memory: a restart of the machine ends at-least holds, and tokens continue from the clock",
        ),
        (true, true) => Finding::new(
            "persistence",
            Severity::Warning,
            "the file is in memory, so a restart of the machine loses the token offsets of moved routes",
            "stop its users, and move it to a disk",
        ),
    }
}

/// Reports the lock service's database as unsafe if it is in memory. A restart of the machine would lose the claims of
/// remote holders that are still running.
fn service_persistence(in_memory: bool) -> Finding {
    if !in_memory {
        return Finding::fine(
            "persistence",
            "the file is on a disk, and every request is flushed before it is answered",
        );
    }
    Finding::new(
        "persistence",
        Severity::Unsafe,
        "the file is in memory, so a restart of the machine frees locks that remote holders still count on",
        "stop the service, and move the file with its `-wal` file to a disk",
    )
}

fn rights(mode: u32) -> Finding {
    if mode & 0o1000 == 0 {
        return Finding::fine(
            "rights",
            format!("the directory has mode {mode:04o}, which decides who shares the locks"),
        );
    }
    let message = format!(
        "the directory has the sticky bit (mode {mode:04o}), so other users may be unable to open or clean up the files"
    );
    Finding::new("rights", Severity::Warning, message, "use a directory of its own, with mode 2770 or 0777")
}

fn free_space(bytes: u128) -> Finding {
    let found = format!("the file system has {} MiB free", bytes >> 20);
    if bytes >= FREE_BYTES_MIN.into() {
        return Finding::fine("limits", found);
    }
    let message = format!("{found}, and locks cannot be taken or renewed once it is full");
    Finding::new("limits", Severity::Warning, message, "free some space")
}

fn few_inodes(free: u128) -> Option<Finding> {
    (free < FREE_INODES_MIN).then(|| {
        let message =
            format!("the file system has {free} free inodes, and no client can start once it is full");
        Finding::new("limits", Severity::Warning, message, "delete some files")
    })
}

fn log_size(bytes: u64) -> Finding {
    let found = format!("the write-ahead log has {} MiB", bytes >> 20);
    if bytes <= LOG_BYTES_MAX {
        return Finding::fine("compaction", found);
    }
    Finding::new(
        "compaction",
        Severity::Warning,
        format!(
            "{found}: an open read transaction blocks checkpoints, or has done so, which slows locks and can fill the disk"
        ),
        "end that transaction, as in a `sqlite3` shell; the log is removed when the last process closes the database",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_and_relative_paths_get_a_warning() {
        let default = Config { create: Create::FileAndDirectory, ..Config::new("/home/me/locks.db") };
        for (config, words) in [(default, "under `sudo`"), (Config::new("locks.db"), "relative")] {
            let warning = lock_space(Path::new("/home/me/locks.db"), &config, 1).warning().unwrap();
            assert!(warning.contains(words), "{warning}");
        }
    }

    #[test]
    fn the_default_file_of_a_service_gets_no_warning() {
        let default = Config { create: Create::FileAndDirectory, ..Config::new("/home/me/service.db") };
        assert_eq!(lock_space(Path::new("/home/me/service.db"), &default.for_service(), 1).warning(), None);
    }

    #[test]
    fn a_nearly_full_disk_is_a_warning() {
        assert!(free_space(5 << 20).warning().unwrap().contains("5 MiB free"));
        assert!(few_inodes(7).unwrap().warning().unwrap().contains("7 free inodes"));
    }
}
