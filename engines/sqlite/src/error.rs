//! Converts SQLite and file system failures into leasehold errors, with messages for users.

use std::path::Path;

use leasehold_core::{Error, ErrorKind};
use rusqlite::ErrorCode;

use crate::paths::Paths;

/// An error of SQLite about this database. Nothing of the request has been applied.
pub(crate) fn sqlite(operation: &'static str, path: &Path, cause: rusqlite::Error) -> Error {
    let (kind, message) = match cause.sqlite_error_code() {
        Some(ErrorCode::NotADatabase) => return not_ours(operation, path, "it is not a SQLite database"),
        Some(ErrorCode::DatabaseCorrupt) => return damaged(operation, path).with_source(cause),
        Some(ErrorCode::ReadOnly | ErrorCode::PermissionDenied | ErrorCode::CannotOpen) => {
            return denied(operation, path).with_source(cause);
        }
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => return busy(operation, path),
        Some(ErrorCode::DiskFull) => {
            (ErrorKind::Unavailable, "the disk of the database is full; free some space".into())
        }
        Some(_) => (ErrorKind::Unavailable, format!("SQLite failed: {cause}")),
        // A value that does not fit its column's meaning.
        None => return damaged(operation, path).with_source(cause),
    };
    Error::new(kind, operation, message).with("database", path.display()).with_source(cause)
}

/// An error of the file system about a file of ours.
pub(crate) fn file(operation: &'static str, path: &Path, cause: std::io::Error) -> Error {
    use std::io::ErrorKind as Io;
    match cause.kind() {
        Io::PermissionDenied | Io::ReadOnlyFilesystem | Io::NotFound | Io::NotADirectory => {
            denied(operation, path)
        }
        Io::StorageFull => {
            Error::new(ErrorKind::Unavailable, operation, "the disk of the database is full; free some space")
                .with("file", path.display())
        }
        _ => {
            Error::new(ErrorKind::Unavailable, operation, format!("cannot use the database's files: {cause}"))
                .with("file", path.display())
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

pub(crate) fn not_ours(operation: &'static str, path: &Path, why: &str) -> Error {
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

pub(crate) fn lost(operation: &'static str, paths: &Paths) -> Error {
    Error::new(
        ErrorKind::Unavailable,
        operation,
        format!(
            "the lock service's database or its log was deleted or replaced, so remote holders may have locks that it does not \
             know; stop the service, wait until the longest TTL and at-least hold have passed, delete the directory `{}`, and \
             start it again",
            paths.peers.display()
        ),
    )
    .with("database", paths.path.display())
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
