//! The database file and its companion files: their paths, their permissions, and whether the file has been
//! replaced.
//!
//! The directory's permission bits decide who shares the locks: every file gets them, without the x bits. A
//! directory of mode 0770 therefore serves a group and one of 0777 serves all users, whatever their umasks.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use leasehold_core::system::mode;
use leasehold_core::{Error, ErrorKind, Result};

use crate::config::{Config, Create};
use crate::system::files::{FILE_BITS, peers_of, set_mode};
use crate::{error, system};

#[derive(Debug)]
pub(crate) struct Paths {
    /// The database file, with symbolic links resolved, so that all processes use the same files beside it.
    pub path: PathBuf,
    /// The `-peers` directory, which contains the [turnstile](super::store), the [liveness files](super::peers) and the
    /// notification sockets.
    pub peers: PathBuf,
    /// The permission bits of the database's directory.
    pub mode: Option<u32>,
}

/// A file's device and inode numbers. If they change, the file at that path was replaced. On Windows they are always
/// zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity([u64; 2]);

impl Paths {
    /// Resolves and checks the configured path, and creates the `-peers` directory.
    pub(crate) fn prepare(config: &Config) -> Result<Self> {
        let directory = match config.path.parent() {
            Some(directory) if !directory.as_os_str().is_empty() => directory,
            _ => Path::new("."),
        };
        let Some(name) = config.path.file_name() else {
            return Err(Error::new(
                ErrorKind::InvalidInput,
                "open",
                "the path of the database has no file name; add one, such as `locks.db`",
            )
            .with("path", config.path.display()));
        };
        let missing =
            |message| Error::new(ErrorKind::Denied, "open", message).with("path", config.path.display());
        if config.has_tilde() && !directory.exists() {
            return Err(missing(
                "`~` is not expanded in the path of the database; write the full path, or `$HOME` in a shell",
            ));
        }
        if config.create == Create::Nothing && config.path.try_exists().is_ok_and(|exists| !exists) {
            return Err(missing(
                "the database does not exist, and `mode=rw` does not create it; check the path, or write `mode=rwc`",
            ));
        }
        if config.create == Create::FileAndDirectory {
            let created = system::private_directory().recursive(true).create(directory);
            created.map_err(|e| error::file("open", directory, e))?;
        }
        system::check_directory(directory)?;
        let path = system::canonicalize(&config.path)
            .or_else(|_| system::canonicalize(directory).map(|directory| directory.join(name)))
            .map_err(|e| error::file("open", directory, e))?;
        // Check again, because a symbolic link may lead to another file system.
        let directory = path.parent().unwrap_or(Path::new("/"));
        system::check_directory(directory)?;
        system::check_file(&path)?;
        // A device or pipe has length 0, so opening would mistake it for an empty file and replace it.
        if fs::metadata(&path).is_ok_and(|metadata| !metadata.is_file()) {
            let message = "the path of the database is not a regular file; name a file";
            return Err(Error::new(ErrorKind::InvalidInput, "open", message).with("path", path.display()));
        }
        let mode = mode(&fs::metadata(directory).map_err(|e| error::file("open", directory, e))?);
        let paths = Self { peers: peers_of(&path), path, mode };
        paths.create_peers_directory().map_err(|e| error::file("open", &paths.peers, e))?;
        Ok(paths)
    }

    /// Creates the `-peers` directory if it is missing.
    pub(crate) fn create_peers_directory(&self) -> io::Result<()> {
        match system::private_directory().create(&self.peers) {
            Ok(()) => set_mode(&self.peers, self.mode, 0o7777),
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            Err(e) => Err(e),
        }
    }

    /// Gives a file the read and write permissions of the database's directory.
    pub(crate) fn share(&self, path: &Path) -> io::Result<()> {
        set_mode(path, self.mode, FILE_BITS)
    }

    /// Opens or creates a file in the `-peers` directory.
    pub(crate) fn open_peer_file(&self, name: &str) -> io::Result<File> {
        let path = self.peers.join(name);
        let open = || OpenOptions::new().read(true).write(true).open(&path);
        match system::private_file().read(true).write(true).create_new(true).open(&path) {
            Ok(file) => self.share(&path).map(|()| file),
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => open(),
            Err(e) => Err(e),
        }
    }

    /// The identity of the file that is now at the database's path, if there is one.
    pub(crate) fn identity(&self) -> io::Result<Option<Identity>> {
        identity(&self.path)
    }

    /// The path of the write-ahead log or its index, depending on `suffix`.
    pub(crate) fn companion(&self, suffix: &str) -> PathBuf {
        let mut path = self.path.clone().into_os_string();
        path.push(suffix);
        path.into()
    }
}

/// The identity of the file at `path`, if there is one.
pub(crate) fn identity(path: &Path) -> io::Result<Option<Identity>> {
    Ok(identity_and_size(path)?.map(|(identity, _)| identity))
}

pub(crate) fn identity_and_size(path: &Path) -> io::Result<Option<(Identity, u64)>> {
    match std::fs::metadata(path) {
        Ok(metadata) => Ok(Some((Identity(system::file_id(&metadata)), metadata.len()))),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
}
