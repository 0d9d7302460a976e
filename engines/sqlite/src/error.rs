//! Converts SQLite and file system failures into leasehold errors, with messages for users.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use leasehold_core::system::{MORE_DESCRIPTORS, check_descriptors, is_out_of_descriptors};
use leasehold_core::{Error, ErrorKind};
use rusqlite::ErrorCode;

const DISK_FULL: &str =
    "the disk of the database is full or has no free inodes; free some space, or name a file on another disk";
const QUOTA_EXCEEDED: &str = "the disk of the database is full for this user, whose quota is exceeded; free some space, or raise the quota";

/// How much [`probe`] writes. This is more than SQLite needs to open a database, whose WAL index takes 32 KiB.
const PROBE_BYTES: usize = 128 << 10;

/// The longest path that SQLite opens on Unix. The limit for users is 13 bytes lower, because a new database is first
/// built at `PATH-peers/new.db`.
const PATH_BYTES_MAX: usize = 504;
const PATH_TOO_LONG: &str =
    "the path is too long for SQLite; name a file whose full path has at most 491 bytes";

/// The message for an I/O error that means a lack of space.
fn no_space(cause: &io::Error) -> Option<&'static str> {
    match cause.kind() {
        io::ErrorKind::StorageFull => Some(DISK_FULL),
        io::ErrorKind::QuotaExceeded => Some(QUOTA_EXCEEDED),
        _ => None,
    }
}

/// Tests for free space by writing a temporary file beside the database. SQLite reports most failures for lack of space
/// without their `errno`, and `statvfs` does not show quotas.
fn probe(database: &Path) -> io::Result<()> {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let name = format!(".leasehold-probe-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
    let path = database.with_file_name(name);
    let mut file = File::create_new(&path)?;
    fs::remove_file(&path)?;
    file.write_all(&vec![0; PROBE_BYTES])
}

pub(crate) fn invalid_url(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, "engine URL", message)
}

pub(crate) fn closed(path: &Path) -> Error {
    Error::new(ErrorKind::Closed, "request", "the database has been closed; connect again")
        .with("file", path.display())
}

/// Converts a SQLite error, with the outcome "not applied". After a failed commit, the caller must change that to
/// unknown.
pub(crate) fn sqlite(operation: &'static str, path: &Path, cause: rusqlite::Error) -> Error {
    if matches!(cause.sqlite_error_code(), Some(ErrorCode::SystemIoFailure | ErrorCode::CannotOpen))
        && let Err(lack) = check_descriptors()
    {
        return file(operation, path, lack);
    }
    let full = match cause.sqlite_error_code() {
        Some(ErrorCode::DiskFull) => Some(DISK_FULL),
        Some(ErrorCode::SystemIoFailure | ErrorCode::CannotOpen) => {
            probe(path).err().as_ref().and_then(no_space)
        }
        _ => None,
    };
    if let Some(message) = full {
        let error = Error::new(ErrorKind::Unavailable, operation, message);
        return error.with("database", path.display()).with_source(cause);
    }
    let message = match cause.sqlite_error_code() {
        Some(ErrorCode::NotADatabase) => return foreign(operation, path, "it is not a SQLite database"),
        Some(ErrorCode::DatabaseCorrupt) => return damaged(operation, path).with_source(cause),
        Some(ErrorCode::CannotOpen) if path.as_os_str().len() > PATH_BYTES_MAX => {
            return Error::new(ErrorKind::Denied, operation, PATH_TOO_LONG).with("file", path.display());
        }
        Some(ErrorCode::ReadOnly | ErrorCode::PermissionDenied | ErrorCode::CannotOpen) => {
            return denied(operation, path).with_source(cause);
        }
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => return busy(operation, path),
        Some(_) => format!("SQLite failed: {cause}"),
        // The error is rusqlite's own, such as a stored value of the wrong type or range.
        None => return damaged(operation, path).with_source(cause),
    };
    Error::new(ErrorKind::Unavailable, operation, message).with("database", path.display()).with_source(cause)
}

/// Converts an I/O error on the database or one of the files beside it.
pub(crate) fn file(operation: &'static str, path: &Path, cause: io::Error) -> Error {
    use std::io::ErrorKind as Io;
    match cause.kind() {
        Io::PermissionDenied | Io::ReadOnlyFilesystem | Io::NotFound | Io::NotADirectory => {
            denied(operation, path)
        }
        _ => {
            let remedy =
                if is_out_of_descriptors(&cause) { format!("; {MORE_DESCRIPTORS}") } else { String::new() };
            let other = || format!("cannot use the database's files: {cause}{remedy}");
            let message = no_space(&cause).map_or_else(other, String::from);
            Error::new(ErrorKind::Unavailable, operation, message).with("file", path.display())
        }
    }
    .with_source(cause)
}

pub(crate) fn denied(operation: &'static str, path: &Path) -> Error {
    Error::new(
        ErrorKind::Denied,
        operation,
        "this user cannot write the database or create files in its directory; grant read and write access to both, without the \
         sticky bit, or name another file",
    )
    .with("file", path.display())
}

pub(crate) fn no_directory(directory: &Path, cause: io::Error) -> Error {
    let message = "cannot access the directory of the database; create it with the permissions that its users need, or name \
                   another file";
    Error::new(ErrorKind::Denied, "open", message).with("directory", directory.display()).with("cause", cause)
}

pub(crate) fn foreign(operation: &'static str, path: &Path, why: &str) -> Error {
    Error::new(
        ErrorKind::Corrupt,
        operation,
        format!("the file is not a leasehold database ({why}) and was left unchanged; name another file, or move this one away"),
    )
    .with("file", path.display())
}

pub(crate) fn service_file(path: &Path) -> Error {
    Error::new(
        ErrorKind::Unsupported,
        "open",
        "the database belongs to the lock service (`leasehold serve`), and a direct client could free the locks of its remote \
         holders early; lock through the service with `leasehold://localhost`, or name another file",
    )
    .with("file", path.display())
}

pub(crate) fn direct_file(path: &Path) -> Error {
    Error::new(
        ErrorKind::Unsupported,
        "open",
        "the database belongs to direct `sqlite:` clients, which do not flush locks to the disk and free those of a process \
         that ends; name a new file for the service, and have those clients lock through the service with `leasehold://localhost`",
    )
    .with("file", path.display())
}

pub(crate) fn damaged(operation: &'static str, path: &Path) -> Error {
    Error::new(
        ErrorKind::Corrupt,
        operation,
        "the database is damaged and was left unchanged; stop all its users and move it away together with its \
         `-wal` and `-shm` files: a new one is then created, and its fencing tokens are above the old ones as long as the \
         wall clock has not been set back",
    )
    .with("file", path.display())
}

pub(crate) fn busy(operation: &'static str, path: &Path) -> Error {
    Error::new(
        ErrorKind::Unavailable,
        operation,
        "another process keeps the database locked; look for one that is stopped (state T in `ps`) or for a \
         `sqlite3` shell in a transaction",
    )
    .with("database", path.display())
}

pub(crate) fn replaced(operation: &'static str, path: &Path) -> Error {
    Error::new(
        ErrorKind::Unavailable,
        operation,
        "the database was deleted or replaced during the request; try again",
    )
    .with("database", path.display())
}
