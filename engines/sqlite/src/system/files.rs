//! The names and permissions of the files beside a database. They are defined here because the code for sockets and for
//! file locks needs them too.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use leasehold_core::system::permissions;

/// The file name suffix of the write-ahead log.
pub(crate) const LOG: &str = "-wal";
pub(crate) const INDEX: &str = "-shm";

/// The path of a database's `-peers` directory.
pub(crate) fn peers_of(database: &Path) -> PathBuf {
    let mut peers = database.as_os_str().to_owned();
    peers.push("-peers");
    peers.into()
}

pub(crate) const ALIVE: &str = "alive";
pub(crate) const SOCKET: &str = "sock";

pub(crate) fn file_name(peer: i64, kind: &str) -> String {
    format!("{peer:016x}.{kind}")
}

/// The file name of the socket on which a peer receives notifications.
pub(crate) fn socket_name(peer: i64) -> String {
    file_name(peer, SOCKET)
}

/// The inverse of [`socket_name`].
pub(crate) fn socket_owner(name: &OsStr) -> Option<i64> {
    owner(name, SOCKET)
}

pub(crate) fn owner(name: &OsStr, kind: &str) -> Option<i64> {
    i64::from_str_radix(name.to_str()?.strip_suffix(kind)?.strip_suffix('.')?, 16).ok()
}

/// The permission bits that a file takes from the database's directory: read and write, but not execute.
pub(crate) const FILE_BITS: u32 = 0o666;

/// Gives `path` the permission bits of `mode` that are in `mask`. Does nothing on Windows, where `mode` is `None`.
pub(crate) fn set_mode(path: &Path, mode: Option<u32>, mask: u32) -> io::Result<()> {
    mode.and_then(|mode| permissions(mode & mask)).map_or(Ok(()), |bits| fs::set_permissions(path, bits))
}
