//! Linux and macOS.

use std::fs::{DirBuilder, File, Metadata, Permissions};
use std::io;
pub use std::os::fd::BorrowedFd as BorrowedFile;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown};
use std::path::Path;

use nix::time::{ClockId, clock_gettime};

use crate::error::Result;

/// Whether a host whose time zone cannot be found is in UTC, as a container without `/etc/localtime` is.
pub(crate) const DEFAULTS_TO_UTC: bool = true;

pub(super) const OUT_OF_DESCRIPTORS: [i32; 2] = [nix::libc::EMFILE, nix::libc::ENFILE];

#[cfg(any(target_os = "linux", target_os = "android"))]
const BOOT: ClockId = ClockId::CLOCK_BOOTTIME;
/// Other systems have no boot-time clock. The monotonic clock is the closest substitute, but on some of them it stops during
/// a suspend.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const BOOT: ClockId = ClockId::CLOCK_MONOTONIC;

#[expect(clippy::cast_sign_loss, reason = "neither part of a boot-time reading is negative")]
pub(crate) fn boot_nanos() -> u64 {
    let time = clock_gettime(BOOT).expect("the boot-time clock can always be read");
    time.tv_sec() as u64 * 1_000_000_000 + time.tv_nsec() as u64
}

pub(crate) fn host_name() -> Option<String> {
    nix::unistd::gethostname().ok()?.into_string().ok()
}

/// The ids of this process's ancestors. Without `/proc`, only the parent is known.
pub(crate) fn ancestors() -> impl Iterator<Item = String> {
    std::iter::successors(Some(std::os::unix::process::parent_id().to_string()), |pid| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        status.lines().find_map(|line| Some(line.strip_prefix("PPid:")?.trim().to_owned()))
    })
}

/// Fails on a system that has no Unix sockets, so on Unix it always succeeds.
pub fn check_unix_socket() -> Result<()> {
    Ok(())
}

/// On a system with drives, returns the path in the text after a URL's scheme if it begins with a drive letter. Always
/// `None` on Unix.
pub fn drive_path(_: &str) -> Option<&str> {
    None
}

/// A file's permission bits, on a system that has them.
pub fn mode(file: &Metadata) -> Option<u32> {
    Some(file.permissions().mode() & 0o7777)
}

/// The permissions with these bits, on a system that has them.
pub fn permissions(mode: u32) -> Option<Permissions> {
    Some(Permissions::from_mode(mode))
}

/// Gives `path` the owner and the group of `model`, as far as this process may. It does not follow a symbolic link.
pub fn copy_owner(path: &Path, model: &Metadata) {
    if lchown(path, Some(model.uid()), Some(model.gid())).is_err() {
        let _ = lchown(path, None, Some(model.gid()));
    }
}

/// Creates a directory that only this user can access.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

/// Flushes the directory entry of a file that was just linked or renamed to this absolute path.
pub fn sync_entry(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}
