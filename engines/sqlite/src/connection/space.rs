//! Keeps the write-ahead log within the room that the disk has.
//!
//! A checkpoint may need as much room as the log has, to grow the database. A log that had filled the disk could therefore never
//! be emptied, so it may use only a third of the available space. If other files fill the disk, the log restarts whenever it
//! cannot grow, and so reuses its own blocks.

use std::cell::Cell;
use std::error::Error as _;

use leasehold_core::Error;
use rusqlite::ffi::{self, SQLITE_FULL, SQLITE_IOERR_WRITE};

use crate::connection::paths::Paths;
use crate::schema::Sql;
use crate::system;
use crate::system::files::LOG;

/// The free space is checked whenever the log has grown by this much.
const STEP_BYTES: u64 = 32 << 10;
/// The log's file is never cut below this size, so that it has room for some transactions on a full disk.
const LOG_BYTES_MIN: u64 = 64 << 10;

/// What one connection knows about the log's size.
#[derive(Debug, Default)]
pub(super) struct Space {
    /// The last known size of the log's file.
    pub(super) log_bytes: Cell<u64>,
    /// That size at the last check, in steps.
    checked: Cell<u64>,
    /// Whether this connection cuts the log's file when it restarts the log.
    is_limited: Cell<bool>,
    must_restart: Cell<bool>,
}

impl Space {
    pub(super) fn new(paths: &Paths) -> Self {
        let log_bytes = std::fs::metadata(paths.companion(LOG)).map_or(0, |log| log.len());
        Self { log_bytes: log_bytes.into(), ..Self::default() }
    }

    /// Whether the log must restart before the next write. This does not block.
    pub(super) fn is_short(&self, sql: &Sql, paths: &Paths) -> bool {
        let bytes = self.log_bytes.get();
        if self.checked.replace(bytes / STEP_BYTES) != bytes / STEP_BYTES
            && let Ok((free, _)) = system::free_space(&paths.peers)
        {
            let limit = u64::try_from((free + u128::from(bytes)) / 3).unwrap_or(u64::MAX).max(LOG_BYTES_MIN);
            let is_over = bytes > limit;
            if self.is_limited.replace(is_over) || is_over {
                // Without the limit, the file only keeps its size.
                let _ = sql.limit_log(is_over.then_some(limit));
            }
            self.must_restart.set(self.must_restart.get() || is_over);
        }
        self.must_restart.get()
    }

    /// Restarts the log if it is too large, or could not grow. The caller holds the turnstile.
    pub(super) fn make_room(&self, sql: &Sql, paths: &Paths) {
        if self.is_short(sql, paths) {
            self.must_restart.set(false);
            // The next write may succeed anyway, and otherwise reports the cause.
            let _ = sql.restart_log();
        }
    }

    /// Returns whether a transaction has failed because it could not write to the log, in which case it has not committed. The
    /// log then restarts before the next one.
    pub(super) fn note(&self, failure: &Error) -> bool {
        let cause =
            failure.source().and_then(|cause| cause.downcast_ref::<rusqlite::Error>()?.sqlite_error());
        // SQLite reports an exceeded quota as a failed write.
        // The type of the field `extended_code` differs between versions of rusqlite, so whole errors are compared.
        let is_full =
            cause.is_some_and(|cause| [SQLITE_FULL, SQLITE_IOERR_WRITE].map(ffi::Error::new).contains(cause));
        self.must_restart.set(self.must_restart.get() || is_full);
        is_full
    }
}
