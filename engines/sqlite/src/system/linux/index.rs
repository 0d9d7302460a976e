//! One connection's mapping of the `-shm` file, which is the index of the write-ahead log.

use std::ffi::{c_int, c_void};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::ptr::null_mut;

use nix::libc::{self, F_RDLCK, F_UNLCK, F_WRLCK};

use super::LockFile;
use crate::system::file_id;
use crate::system::files::INDEX;

/// The offset in the `-shm` file of the first byte that SQLite's writers, checkpoints and readers lock.
const LOCKS: c_int = 120;
/// Every connection holds a shared lock on this byte while it uses the index. SQLite calls it the dead man's switch.
const IN_USE: Range<c_int> = 128..129;
/// A byte that SQLite never locks, so it is free for testing how the kernel reports locks.
const UNUSED: Range<c_int> = 200..201;
const PAGE_MIN: usize = 4 << 10;
const PAGE_MAX: usize = 64 << 10;

pub(super) struct Index {
    pub(super) path: PathBuf,
    file: LockFile,
    /// A second descriptor of the same file, which is used only for `mmap` and never holds a lock.
    for_mapping: LockFile,
    /// The address and length of each mapping.
    mappings: Vec<(*mut c_void, usize)>,
}

impl Index {
    /// Opens or creates the index, and empties it if no connection is using it. SQLite then rebuilds it from the log.
    pub(super) fn open(database: &Path) -> io::Result<Self> {
        let (db_file, mut path) = (fs::metadata(database)?, database.to_owned());
        path.as_mut_os_string().push(INDEX);
        let file = LockFile::open(&path, || {
            let file = options().create(true).mode(db_file.mode() & 0o777).open(&path)?;
            if file.metadata()?.len() == 0 {
                // Give a new index the database's permissions and owner, because all users of the database need access,
                // whatever this process's umask is, and even if it runs as root.
                let _ = (
                    file.set_permissions(db_file.permissions()),
                    fchown(&file, Some(db_file.uid()), Some(db_file.gid())),
                );
            }
            Ok(file)
        })?;
        // Find out whether this is the index's only user by trying to write-lock `IN_USE`. Querying the lock would not
        // work on gVisor, which does not report the read locks of other SQLite connections.
        //
        // If the write lock fails, take the read lock that every user holds. That fails too if another connection holds
        // the write lock, and SQLite then retries from the start. Otherwise try the write lock once more, because the
        // connection that blocked the first attempt may have died before it emptied the file.
        let is_sole_user = || match file.set_lock(F_WRLCK, IN_USE) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            result => result.map(|()| true),
        };
        if is_sole_user()? || file.set_lock(F_RDLCK, IN_USE).and_then(|()| is_sole_user())? {
            file.with(|file| file.set_len(0))?;
            file.set_lock(F_RDLCK, IN_USE)?;
        }
        file.show_to_posix_users(IN_USE, UNUSED)?;
        let for_mapping = LockFile::open_for(true, &path, || options().open(&path))?;
        if file_id(&for_mapping.with(File::metadata)?) != file_id(&file.with(File::metadata)?) {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(Self { path, file, for_mapping, mappings: Vec::new() })
    }

    pub(super) fn has_other_users(&self) -> bool {
        !matches!(self.file.other_lock(IN_USE), Ok(F_UNLCK))
    }

    pub(super) fn set_lock(&self, kind: c_int, first: c_int, count: c_int) -> io::Result<()> {
        self.file.set_lock(kind, LOCKS + first..LOCKS + first + count)
    }

    /// Maps these bytes of the file into memory. Returns null if the file is too short for them and `may_grow` is
    /// false.
    pub(super) fn map(&mut self, bytes: Range<usize>, may_grow: bool) -> io::Result<*mut c_void> {
        // Grow the file in multiples of the largest page size that a kernel may have, because other SQLite connections
        // map only whole pages.
        let end = if may_grow { bytes.end.next_multiple_of(PAGE_MAX) } else { bytes.end };
        // Allocate each page on the disk now, because writing to a sparse page through the mapping raises SIGBUS if the
        // disk is full.
        for page in self.file.with(File::metadata)?.len() as usize / PAGE_MIN..end / PAGE_MIN {
            if !may_grow {
                return Ok(null_mut());
            }
            self.file.with(|file| file.write_all_at(&[0], ((page + 1) * PAGE_MIN - 1) as u64))?;
        }
        self.for_mapping.with(|file| {
            let start = bytes.start / PAGE_MAX * PAGE_MAX;
            let (length, access) = (bytes.end - start, libc::PROT_READ | libc::PROT_WRITE);
            // SAFETY: the kernel chooses an unused address.
            let address = unsafe {
                libc::mmap(null_mut(), length, access, libc::MAP_SHARED, file.as_raw_fd(), start as _)
            };
            self.mappings.push((nix::Error::result(address)?, length));
            Ok(address.wrapping_byte_add(bytes.start - start))
        })
    }
}

impl Drop for Index {
    fn drop(&mut self) {
        for &(address, length) in &self.mappings {
            // SAFETY: SQLite has stopped using the index.
            unsafe { libc::munmap(address, length) };
        }
    }
}

pub(super) fn options() -> fs::OpenOptions {
    File::options().read(true).write(true).custom_flags(libc::O_NOFOLLOW).clone()
}
