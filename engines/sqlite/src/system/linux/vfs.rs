//! SQLite's `unix` VFS, with open file description (OFD) locks in place of POSIX locks. It locks the same bytes, and
//! the two kinds of lock conflict even within a process. So every other SQLite connection treats a connection of this
//! VFS as if it were in another process.
//!
//! SQLite calls a file's methods one at a time, with valid pointers. That is the safety condition of each function here.

use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::libc::{F_RDLCK, F_UNLCK, F_WRLCK};
use rusqlite::ffi::{self, sqlite3_file, sqlite3_io_methods, sqlite3_vfs};
use rusqlite::{Connection, OpenFlags};

use super::index::{self, Index};
use super::lock_file::{LockFile, WHOLE_FILE};

const NAME: &CStr = c"leasehold";
// The bytes that SQLite's file format sets aside for locks. This VFS does not lock the PENDING byte, because that only
// keeps readers from starving a writer when there is no write-ahead log.
const RESERVED: Range<c_int> = 0x4000_0001..0x4000_0002;
const SHARED: Range<c_int> = 0x4000_0002..0x4000_0200;

/// An open database file. The file's `pMethods` points to this.
#[repr(C)]
struct Database {
    methods: sqlite3_io_methods,
    unix_methods: *const sqlite3_io_methods,
    path: PathBuf,
    file: LockFile,
    index: Option<Index>,
}

/// Opens a connection through this VFS. The application's connections keep the default VFS.
pub(crate) fn connect(path: &Path, flags: OpenFlags) -> rusqlite::Result<Connection> {
    // SAFETY: a registered VFS is never freed. If two threads register one each, SQLite uses either.
    unsafe {
        if ffi::sqlite3_vfs_find(NAME.as_ptr()).is_null()
            && let Some(unix) = unix().as_ref()
        {
            let ours = sqlite3_vfs { zName: NAME.as_ptr(), xOpen: Some(open), ..*unix };
            ffi::sqlite3_vfs_register(Box::into_raw(Box::new(ours)), 0);
        }
    }
    Connection::open_with_flags_and_vfs(path, flags, &*NAME.to_string_lossy())
}

fn unix() -> *mut sqlite3_vfs {
    // SAFETY: the name is a C string.
    unsafe { ffi::sqlite3_vfs_find(c"unix".as_ptr()) }
}

unsafe extern "C" fn open(
    _: *mut sqlite3_vfs,
    name: *const c_char,
    handle: *mut sqlite3_file,
    flags: c_int,
    opened_as: *mut c_int,
) -> c_int {
    let unix = unix();
    let result = unsafe {
        (*unix).xOpen.map_or(ffi::SQLITE_CANTOPEN, |open| open(unix, name, handle, flags, opened_as))
    };
    if result != ffi::SQLITE_OK || flags & ffi::SQLITE_OPEN_MAIN_DB == 0 || name.is_null() {
        return result;
    }
    let path = PathBuf::from(OsStr::from_bytes(unsafe { CStr::from_ptr(name) }.to_bytes()));
    let file = match LockFile::open(&path, || index::options().open(&path)) {
        // If the kernel has no OFD locks, keep SQLite's own locking.
        Ok(file) if file.other_lock(RESERVED).is_err() => return result,
        Ok(file) => file,
        // Also keep it for a file that this user can only read, which may belong to another application.
        Err(e) if is_denied(&e) => return result,
        // No cleanup is needed: even after a failed open, SQLite closes a handle whose `pMethods` is set.
        Err(_) => return ffi::SQLITE_CANTOPEN,
    };
    let unix_methods = unsafe { (*handle).pMethods };
    let methods = sqlite3_io_methods {
        xClose: Some(close),
        xLock: Some(lock),
        xUnlock: Some(unlock),
        xCheckReservedLock: Some(check_reserved),
        xShmMap: Some(map_index),
        xShmLock: Some(lock_index),
        xShmUnmap: Some(close_index),
        ..unsafe { *unix_methods }
    };
    let database = Box::new(Database { methods, unix_methods, path, file, index: None });
    unsafe { (*handle).pMethods = Box::into_raw(database).cast() };
    result
}

unsafe fn database<'a>(handle: *mut sqlite3_file) -> &'a mut Database {
    unsafe { &mut *(*handle).pMethods.cast_mut().cast() }
}

unsafe extern "C" fn close(handle: *mut sqlite3_file) -> c_int {
    unsafe {
        let methods = Box::from_raw(database(handle)).unix_methods;
        (*handle).pMethods = methods;
        (*methods).xClose.map_or(ffi::SQLITE_OK, |close| close(handle))
    }
}

unsafe extern "C" fn lock(handle: *mut sqlite3_file, level: c_int) -> c_int {
    let Database { file, index, .. } = unsafe { database(handle) };
    let result = match level {
        ffi::SQLITE_LOCK_SHARED => file.set_lock(F_RDLCK, SHARED),
        ffi::SQLITE_LOCK_RESERVED => file.set_lock(F_WRLCK, RESERVED),
        // Refuse the exclusive lock while the index has other users, because it would allow SQLite to delete the log.
        // Another SQLite connection may still be using the log, although it has lost its POSIX lock on the database
        // file.
        _ if index.as_ref().is_some_and(Index::has_other_users) => return ffi::SQLITE_BUSY,
        _ => file.set_lock(F_WRLCK, SHARED),
    };
    code(result, ffi::SQLITE_IOERR_LOCK)
}

unsafe extern "C" fn unlock(handle: *mut sqlite3_file, level: c_int) -> c_int {
    let Database { file, .. } = unsafe { database(handle) };
    let result = match level {
        ffi::SQLITE_LOCK_SHARED => {
            file.set_lock(F_RDLCK, SHARED).and_then(|()| file.set_lock(F_UNLCK, RESERVED))
        }
        _ => file.set_lock(F_UNLCK, WHOLE_FILE),
    };
    code(result, ffi::SQLITE_IOERR_UNLOCK)
}

unsafe extern "C" fn check_reserved(handle: *mut sqlite3_file, is_reserved: *mut c_int) -> c_int {
    let found = unsafe { database(handle) }.file.other_lock(RESERVED);
    code(
        found.map(|kind| unsafe { *is_reserved = (kind != F_UNLCK).into() }),
        ffi::SQLITE_IOERR_CHECKRESERVEDLOCK,
    )
}

unsafe extern "C" fn map_index(
    handle: *mut sqlite3_file,
    region: c_int,
    size: c_int,
    may_grow: c_int,
    address: *mut *mut c_void,
) -> c_int {
    let Database { path, index, .. } = unsafe { database(handle) };
    let start = region as usize * size as usize;
    let opened = index.take().map_or_else(|| Index::open(path), Ok);
    let mapped =
        opened.and_then(|opened| index.insert(opened).map(start..start + size as usize, may_grow != 0));
    code(mapped.map(|mapped| unsafe { *address = mapped }), ffi::SQLITE_IOERR_SHMMAP)
}

unsafe extern "C" fn lock_index(
    handle: *mut sqlite3_file,
    first: c_int,
    count: c_int,
    flags: c_int,
) -> c_int {
    let Some(index) = &unsafe { database(handle) }.index else { return ffi::SQLITE_IOERR_SHMLOCK };
    let kind = match flags {
        _ if flags & ffi::SQLITE_SHM_UNLOCK != 0 => F_UNLCK,
        _ if flags & ffi::SQLITE_SHM_SHARED != 0 => F_RDLCK,
        _ => F_WRLCK,
    };
    code(index.set_lock(kind, first, count), ffi::SQLITE_IOERR_SHMLOCK)
}

unsafe extern "C" fn close_index(handle: *mut sqlite3_file, delete: c_int) -> c_int {
    if let Some(index) = unsafe { database(handle) }.index.take().filter(|_| delete != 0) {
        let _ = std::fs::remove_file(&index.path);
    }
    ffi::SQLITE_OK
}

fn is_denied(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)
}

fn code(result: io::Result<()>, failure: c_int) -> c_int {
    match result {
        Ok(()) => ffi::SQLITE_OK,
        Err(e) if e.kind() == ErrorKind::WouldBlock => ffi::SQLITE_BUSY,
        Err(e) if is_denied(&e) => ffi::SQLITE_CANTOPEN,
        Err(_) => failure,
    }
}
