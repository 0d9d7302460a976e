//! File locks that belong to a connection instead of the process. `docs.md` gives the reasons, under "File locks".

#![expect(unsafe_code, reason = "SQLite's VFS, byte-range locks and fork handlers have only C interfaces")]

mod index;
mod lock_file;
mod vfs;

pub(crate) use lock_file::LockFile;
pub(crate) use vfs::connect;
