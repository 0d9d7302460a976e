//! The implementation for Windows. `unix.rs` documents the items that both files define.

#![expect(unsafe_code, reason = "the standard library lacks these calls")]

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::windows::ffi::OsStrExt;
use std::os::windows::io::{AsHandle, AsRawHandle};
use std::path::{Component, Path, PathBuf, Prefix};
use std::ptr::null_mut;

// Unlike `std::fs::canonicalize`, this omits the prefix `\\?\` where possible.
pub(crate) use dunce::canonicalize;
use leasehold_core::engine::Lifeline;
use leasehold_core::{Error, ErrorKind, Result};
pub(crate) use tokio::net::UdpSocket as Receiver;
use windows_sys::Win32::Storage::FileSystem::{
    GetDiskFreeSpaceExW, GetDriveTypeW, GetVolumeInformationW, GetVolumePathNameW, UnlockFile,
};
use windows_sys::Win32::System::WindowsProgramming::DRIVE_REMOTE;

use crate::error::{self, invalid_url};

pub(crate) const HAS_BOOT_ID: bool = false;
/// A notified waiter must confirm its grant in the database, because any local process can send to a loopback port.
pub(crate) const TRUSTS_DATAGRAMS: bool = false;

pub(crate) fn kernel_id() -> Result<String> {
    Ok("windows".into())
}

pub(crate) fn default_file() -> Result<PathBuf> {
    let directory = std::env::var_os("LOCALAPPDATA").map(PathBuf::from).filter(|path| path.is_absolute());
    let message = "`LOCALAPPDATA` is not set to an absolute path, so there is no default file for the locks; name one, as in \
                   `sqlite:C:/data/locks.db`";
    Ok(directory.ok_or_else(|| invalid_url(message))?.join(r"leasehold\locks.db"))
}

/// Accepts only local NTFS and ReFS volumes. Network, cluster and cloud drives are shared between machines, and FAT has
/// no hard links.
pub(crate) fn check_directory(directory: &Path) -> Result<()> {
    let volume = match local_file_system(directory).map_err(|e| error::no_directory(directory, e))? {
        Some(name) if name == "NTFS" || name == "ReFS" => return Ok(()),
        Some(name) => format!("a {name} volume"),
        None => "a network drive".into(),
    };
    let message = format!(
        "the directory of the database is on {volume}, where this engine does not work; put the file on a local NTFS or ReFS disk, \
         or use a server engine to lock between machines"
    );
    Err(Error::new(ErrorKind::Unsupported, "open", message).with("directory", directory.display()))
}

/// The name of the directory's file system, or `None` on a network drive.
fn local_file_system(directory: &Path) -> io::Result<Option<String>> {
    let directory = std::path::absolute(directory)?;
    if let Some(Component::Prefix(prefix)) = directory.components().next()
        && matches!(prefix.kind(), Prefix::UNC(..) | Prefix::VerbatimUNC(..))
    {
        return Ok(None);
    }
    fs::metadata(&directory)?;
    let (path, mut root, mut name) = (wide(&directory), [0; 1024], [0; 261]);
    // SAFETY: the inputs end with a zero, each output has the given length, and the null pointers are optional outputs.
    unsafe {
        succeeded(GetVolumePathNameW(path.as_ptr(), root.as_mut_ptr(), root.len() as u32))?;
        if GetDriveTypeW(root.as_ptr()) == DRIVE_REMOTE {
            return Ok(None);
        }
        let (none, length, name) = (null_mut(), name.len() as u32, name.as_mut_ptr());
        succeeded(GetVolumeInformationW(root.as_ptr(), null_mut(), 0, none, none, none, name, length))?;
    }
    Ok(name.split(|unit| *unit == 0).next().map(String::from_utf16_lossy))
}

/// Refuses the alternate data stream `FILE:NAME`, which a misplaced drive letter or port would create.
pub(crate) fn check_file(file: &Path) -> Result<()> {
    if file.file_name().is_some_and(|name| name.as_encoded_bytes().contains(&b':')) {
        return Err(invalid_url("a file name cannot contain `:` on Windows; name another file"));
    }
    Ok(())
}

pub(crate) fn is_in_memory(_: &Path) -> bool {
    false
}

pub(crate) fn private_directory() -> DirBuilder {
    DirBuilder::new()
}

pub(crate) fn private_file() -> OpenOptions {
    OpenOptions::new()
}

/// Returns a constant: Windows cannot delete or rename a file that SQLite has open, so the file is never replaced.
pub(crate) fn file_id(_: &Metadata) -> [u64; 2] {
    [0; 2]
}

pub(crate) fn hard_links(path: &Path) -> io::Result<u64> {
    Ok(winapi_util::file::information(File::open(path)?)?.number_of_links())
}

pub(crate) fn free_space(directory: &Path) -> io::Result<(u128, Option<u128>)> {
    let (path, mut bytes) = (wide(directory), 0);
    // SAFETY: the path ends with a zero, and the null pointers are optional outputs.
    succeeded(unsafe { GetDiskFreeSpaceExW(path.as_ptr(), &raw mut bytes, null_mut(), null_mut()) })?;
    Ok((bytes.into(), None))
}

/// Avoids `File::unlock`, which calls `UnlockFile` twice and fails on the error that Wine returns for the second call.
pub(crate) fn unlock(file: &File) -> io::Result<()> {
    // SAFETY: the handle is open.
    succeeded(unsafe { UnlockFile(file.as_raw_handle(), 0, 0, u32::MAX, u32::MAX) })
}

pub(crate) fn lifeline(file: &File) -> Lifeline<'_> {
    file.as_handle()
}

/// A separate socket for sending. On Windows, sending to a closed port makes the same socket's next `recv` fail.
#[derive(Debug)]
pub(crate) struct Sender(UdpSocket);

impl Sender {
    pub(crate) fn send_to(&self, datagram: &[u8], address: &Path) -> io::Result<usize> {
        let port = fs::read_to_string(address)?.parse().map_err(io::Error::other)?;
        self.0.send_to(datagram, (Ipv4Addr::LOCALHOST, port))
    }
}

/// Binds a UDP port of the loopback interface, and writes its number to the file `name`, where other peers look it up.
pub(crate) fn bind(peers: &Path, name: &str, _: Option<u32>) -> io::Result<(Sender, Receiver, PathBuf)> {
    let open = || {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.set_nonblocking(true).map(|()| socket)
    };
    let receiver = Receiver::from_std(open()?)?;
    fs::write(peers.join(name), receiver.local_addr()?.port().to_string())?;
    Ok((Sender(open()?), receiver, peers.into()))
}

/// Whether an engine has the given database open. Always `false` on Windows, because this is only used to detect a
/// running lock service, and the service cannot use SQLite on Windows.
pub(crate) fn is_open(_: &Path) -> bool {
    false
}

fn wide(path: &Path) -> Vec<u16> {
    path.as_os_str().encode_wide().chain([0]).collect()
}

fn succeeded(result: i32) -> io::Result<()> {
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
