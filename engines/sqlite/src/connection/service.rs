//! Service mode: the marker file that keeps a service from starting over with an empty or outdated database, from which
//! it would grant locks that remote clients still hold.
//!
//! The marker is created empty when a service first opens the database. A service extends it on finding the database
//! deleted or replaced. Only an operator removes it, because only an operator knows when the remote leases have ended.

use std::fs::{self, File};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use leasehold_core::{Error, ErrorKind, Result};

use crate::connection::context::Context;
use crate::connection::paths::Paths;
use crate::error;

const MARKER: &str = "service";

/// The marker file of a database in service mode. Its existence shows that a service has used this path. It is empty
/// until a service finds the database deleted or replaced.
#[derive(Debug)]
pub(crate) struct Marker {
    /// The marker file. It stays open instead of being reopened by path. So if an operator has since reset the
    /// database, this process extends the deleted marker, and cannot mark the new database as lost.
    file: File,
    lost: AtomicBool,
}

impl Marker {
    pub(crate) fn open(paths: &Paths) -> io::Result<Self> {
        Ok(Self { file: paths.open_peer_file(MARKER)?, lost: AtomicBool::new(false) })
    }

    /// Whether this engine has seen its database deleted or replaced.
    pub(crate) fn is_lost(&self) -> bool {
        self.lost.load(Ordering::Relaxed)
    }

    /// Records that the database was deleted or replaced, for this engine and for those that open later.
    pub(crate) fn set_lost(&self) {
        if !self.lost.swap(true, Ordering::Relaxed) {
            // Only the size counts, and setting it needs no room on the disk. If it fails, this engine still refuses every request.
            let _ = self.file.set_len(1).and_then(|()| self.file.sync_all());
        }
    }
}

/// Fails if the lock service has used this path and the database is now missing or empty. In service mode, also fails
/// if the marker file records that the database was deleted or replaced.
pub(crate) fn check_not_lost(context: &Context) -> Result<()> {
    let paths = &context.paths;
    let size = |path| match fs::metadata(path) {
        Ok(file) => Ok(Some(file.len())),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(error::file("open", path, e)),
    };
    let marker = paths.peers.join(MARKER);
    let Some(recorded) = size(&marker)? else { return Ok(()) };
    if size(&paths.path)?.unwrap_or(0) == 0 || context.service && recorded > 0 {
        return Err(lost("open", paths));
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use leasehold_core::Env;

    use super::*;
    use crate::Config;
    use crate::connection::store::Store;

    #[test]
    fn only_service_mode_flushes_every_commit() {
        for service in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let paths = Arc::new(Paths::prepare(&Config::new(directory.path().join("locks.db"))).unwrap());
            let context = Context { paths, env: Env::system(), boot: "boot".into(), service };
            let store = Store::open(&context, None).unwrap();
            assert_eq!(store.sql.flushes_commits(), service);
            store.reserve_tokens(&context, 0).unwrap();
            assert_eq!(store.sql.flushes_commits(), service);
        }
    }
}
