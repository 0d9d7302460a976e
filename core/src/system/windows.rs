//! Windows. `unix.rs` describes each item.

use std::fs::{File, Metadata, Permissions};
use std::io;
pub use std::os::windows::io::BorrowedHandle as BorrowedFile;
use std::path::Path;

use winapi_util::sysinfo::{ComputerNameKind, get_computer_name};
use windows_sys::Win32::System::Performance::{QueryPerformanceCounter, QueryPerformanceFrequency};

use crate::error::{Error, ErrorKind, Result};

pub(crate) const DEFAULTS_TO_UTC: bool = false;

/// `ERROR_TOO_MANY_OPEN_FILES` and `WSAEMFILE`.
pub(super) const OUT_OF_DESCRIPTORS: [i32; 2] = [4, 10024];

/// The performance counter starts at boot, is the same in all processes, and counts standby and hibernation.
#[expect(unsafe_code, reason = "`Instant` hides the counter's value, which processes must compare")]
pub(crate) fn boot_nanos() -> u64 {
    let (mut ticks, mut per_second) = (0, 0);
    // SAFETY: both pointers are valid, and then neither call can fail.
    unsafe {
        QueryPerformanceCounter(&raw mut ticks);
        QueryPerformanceFrequency(&raw mut per_second);
    }
    (i128::from(ticks) * 1_000_000_000 / i128::from(per_second)) as u64
}

pub(crate) fn host_name() -> Option<String> {
    get_computer_name(ComputerNameKind::PhysicalDnsHostname).ok()?.into_string().ok()
}

/// Returns no ancestors, because Windows cannot identify them reliably: a process keeps the id of a parent that has ended,
/// and Windows soon reuses that id.
pub(crate) fn ancestors() -> impl Iterator<Item = String> {
    std::iter::empty()
}

pub fn check_unix_socket() -> Result<()> {
    let message = "Unix sockets are not supported on Windows; name the server's host and port";
    Err(Error::new(ErrorKind::Unsupported, "engine URL", message))
}

/// Skips leading slashes, because database drivers write up to three before the drive letter.
pub fn drive_path(rest: &str) -> Option<&str> {
    let path = rest.trim_start_matches('/');
    matches!(path.as_bytes(), [b'A'..=b'Z' | b'a'..=b'z', b':', b'/' | b'\\', ..]).then_some(path)
}

/// Always `None`, because on Windows a file inherits its directory's access control list instead.
pub fn mode(_: &Metadata) -> Option<u32> {
    None
}

pub fn permissions(_: u32) -> Option<Permissions> {
    None
}

pub fn copy_owner(_: &Path, _: &Metadata) {}

pub fn create_private_dir(path: &Path) -> io::Result<()> {
    std::fs::create_dir(path)
}

/// Flushes the file itself, which on Windows also flushes the file system journal's records of its name.
pub fn sync_entry(path: &Path) -> io::Result<()> {
    File::options().write(true).open(path)?.sync_all()
}
