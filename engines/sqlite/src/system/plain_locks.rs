//! On systems other than Linux, connections use SQLite's own file locks, and a lock file is a plain `File`.

use std::fs::File;
use std::io;
use std::path::Path;

use rusqlite::{Connection, OpenFlags};

pub(crate) fn connect(path: &Path, flags: OpenFlags) -> rusqlite::Result<Connection> {
    Connection::open_with_flags(path, flags)
}

/// An open file whose lock ends when it is closed.
#[derive(Debug)]
pub(crate) struct LockFile(File);

impl LockFile {
    pub(crate) fn open(_: &Path, open: impl Fn() -> io::Result<File>) -> io::Result<Self> {
        open().map(Self)
    }

    pub(crate) fn with<T>(&self, work: impl FnOnce(&File) -> io::Result<T>) -> io::Result<T> {
        work(&self.0)
    }
}
