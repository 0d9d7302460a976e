//! What differs between operating systems: boot ids, files, file locks and sockets.
//!
//! - `unix` and `windows` define the same items.
//! - `linux` replaces SQLite's file locks with locks that belong to a connection. Other systems use `plain_locks`.
//! - `filesystem` refuses shared file systems on Unix.
//! - `address` reaches a Unix socket whose path is too long for a socket address.
//! - `files` has the names and permissions of the files beside a database, on all systems.

#[cfg(unix)]
mod address;
pub(crate) mod files;
#[cfg(unix)]
mod filesystem;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(not(target_os = "linux"))]
mod plain_locks;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(target_os = "linux")]
pub(crate) use linux::*;
#[cfg(not(target_os = "linux"))]
pub(crate) use plain_locks::*;
#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;
