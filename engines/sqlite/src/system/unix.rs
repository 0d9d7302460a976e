//! The implementation for Linux and macOS.

use std::ffi::OsString;
pub(crate) use std::fs::canonicalize;
use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use leasehold_core::engine::Lifeline;
use leasehold_core::{Error, ErrorKind, Result};
pub(crate) use tokio::net::UnixDatagram as Receiver;

use super::address::{short_path, with_address};
use super::files::{FILE_BITS, peers_of, set_mode, socket_owner};
pub(crate) use super::filesystem::{check as check_directory, check_file, is_in_memory};
use crate::error::invalid_url;

/// Whether [`kernel_id`] changes at each restart.
pub(crate) const HAS_BOOT_ID: bool = true;
/// Whether a waiter may accept the grant in a notification without checking the database. On Unix it may, because only
/// processes that can write the database can send to its socket.
pub(crate) const TRUSTS_DATAGRAMS: bool = true;

#[cfg(not(target_os = "macos"))]
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
#[cfg(target_os = "macos")]
const BOOT_ID: &str = "kern.bootsessionuuid";

/// The boot id: a random id that the kernel generates each time it starts.
pub(crate) fn kernel_id() -> Result<String> {
    #[cfg(not(target_os = "macos"))]
    let id = std::fs::read_to_string(BOOT_ID);
    #[cfg(target_os = "macos")]
    let id = <sysctl::Ctl as sysctl::Sysctl>::new(BOOT_ID).and_then(|id| sysctl::Sysctl::value_string(&id));
    id.map(|id| id.trim().to_owned()).map_err(|e| {
        if let Err(lack) = leasehold_core::system::check_descriptors() {
            return Error::new(ErrorKind::Unavailable, "open", format!("cannot read the machine's boot id: {lack}"));
        }
        Error::new(
            ErrorKind::Unsupported,
            "open",
            format!(
                "the SQLite engine needs macOS, or Linux with /proc: it cannot read the machine's boot id from {BOOT_ID}; \
                 use another engine"
            ),
        )
        .with_source(e)
    })
}

pub(crate) fn default_file() -> Result<PathBuf> {
    default_path(std::env::var_os("XDG_STATE_HOME"), std::env::var_os("HOME"))
}

pub(crate) fn default_path(state: Option<OsString>, home: Option<OsString>) -> Result<PathBuf> {
    // The XDG Base Directory Specification requires relative paths to be ignored.
    let absolute = |dir: Option<OsString>| dir.map(PathBuf::from).filter(|dir| dir.is_absolute());
    absolute(state)
        .or_else(|| absolute(home).map(|home| home.join(".local/state")))
        .map(|state| state.join(Path::new("leasehold/locks.db")))
        .ok_or_else(|| {
            invalid_url(
                "neither `XDG_STATE_HOME` nor `HOME` is set to an absolute path, so there is no default file \
                 for the locks; name one, as in `sqlite:/var/lib/locks.db`, or use a server engine to lock between machines",
            )
        })
}

pub(crate) fn private_directory() -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.mode(0o700);
    builder
}

pub(crate) fn private_file() -> OpenOptions {
    OpenOptions::new().mode(0o600).clone()
}

/// The file's device and inode numbers. A change in them shows that the file at a path was replaced.
pub(crate) fn file_id(file: &Metadata) -> [u64; 2] {
    [file.dev(), file.ino()]
}

pub(crate) fn hard_links(path: &Path) -> io::Result<u64> {
    Ok(fs::metadata(path)?.nlink())
}

/// The free bytes, and the free inodes if their number is limited.
pub(crate) fn free_space(directory: &Path) -> io::Result<(u128, Option<u128>)> {
    let space = nix::sys::statvfs::statvfs(directory)?;
    let bytes = u128::from(space.blocks_available()) * u128::from(space.fragment_size());
    Ok((bytes, (space.files() > 0).then(|| space.files_available().into())))
}

pub(crate) fn unlock(file: &File) -> io::Result<()> {
    file.unlock()
}

pub(crate) fn lifeline(file: &File) -> Lifeline<'_> {
    file.as_fd()
}

/// Sends datagrams to the sockets beside a database.
#[derive(Debug)]
pub(crate) struct Sender {
    socket: UnixDatagram,
    /// The sockets' directory, kept open so that its `/proc/self/fd` alias from [`short_path`] stays valid.
    _directory: File,
}

impl Sender {
    pub(crate) fn send_to(&self, datagram: &[u8], address: &Path) -> io::Result<usize> {
        with_address(address, |address| self.socket.send_to(datagram, address))
    }
}

/// Binds the socket `name` in the database's directory `peers`, and gives it the read and write bits of `mode`. Also
/// returns a path to that directory, from which the caller builds the addresses of other peers' sockets.
pub(crate) fn bind(peers: &Path, name: &str, mode: Option<u32>) -> io::Result<(Sender, Receiver, PathBuf)> {
    let open_directory = File::open(peers)?;
    let directory = short_path(&open_directory, peers);
    let socket = with_address(&directory.join(name), |address| UnixDatagram::bind(address))?;
    set_mode(&peers.join(name), mode, FILE_BITS)?;
    socket.set_nonblocking(true)?;
    let receiver = Receiver::from_std(socket.try_clone()?)?;
    Ok((Sender { socket, _directory: open_directory }, receiver, directory))
}

/// Whether an engine has this database open. Every engine binds a socket, which accepts connections only while the
/// engine's process is alive.
pub(crate) fn is_open(database: &Path) -> bool {
    let Ok(path) = fs::canonicalize(database).map(|path| peers_of(&path)) else { return false };
    let (Ok(directory), Ok(probe)) = (File::open(&path), UnixDatagram::unbound()) else { return false };
    let files = fs::read_dir(short_path(&directory, &path)).into_iter().flatten().flatten();
    files
        .filter(|file| socket_owner(&file.file_name()).is_some())
        .any(|file| with_address(&file.path(), |address| probe.connect(address)).is_ok())
}
