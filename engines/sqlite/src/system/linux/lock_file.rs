//! Descriptors for the locks that belong to an open file description: `flock` and OFD locks.
//!
//! They are kept in a pool, for two reasons:
//! - A forked child shares each description, and would keep the locks of a killed parent. So the child closes them all.
//! - Closing a descriptor frees the POSIX locks that the application's own SQLite has on that file. So an unused descriptor stays
//!   open for reuse while its file has any lock.
//!
//! The pool has no mutex, because the application's fork handlers may wait for a thread that is using it.

use std::ffi::c_int;
use std::fs::{self, File};
use std::io;
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, AtomicUsize};

use nix::libc::{self, F_GETLK, F_OFD_GETLK, F_OFD_SETLK, F_RDLCK, F_SETLK, F_UNLCK, F_WRLCK};

use crate::system::file_id;

/// To `fcntl`, a length of zero means the rest of the file.
pub(super) const WHOLE_FILE: Range<c_int> = 0..0;
const CLOSED: c_int = -1;

/// A linked list that only grows.
static POOL: AtomicPtr<Slot> = AtomicPtr::new(std::ptr::null_mut());
static FORKS_BEGUN: AtomicUsize = AtomicUsize::new(0);
static FORKS_ENDED: AtomicUsize = AtomicUsize::new(0);
/// Whether the kernel reports a read lock only to a query of the same kind, OFD or POSIX. gVisor does that.
static HIDES_READERS: AtomicBool = AtomicBool::new(false);

#[derive(Debug)]
struct Slot {
    descriptor: AtomicI32,
    in_use: AtomicBool,
    /// A child's copy of a memory mapping also keeps the description open, so one that is mapped is never locked.
    for_mapping: bool,
    next: AtomicPtr<Self>,
}

/// The exclusive use of a slot.
#[derive(Debug)]
struct Borrowed(&'static Slot);

/// An open file whose locks end when this is dropped or the process dies.
#[derive(Debug)]
pub(crate) struct LockFile(Borrowed);

impl LockFile {
    /// Reuses a descriptor of the file at `path`, or calls `open`.
    pub(crate) fn open(path: &Path, open: impl Fn() -> io::Result<File>) -> io::Result<Self> {
        Self::open_for(false, path, open)
    }

    pub(super) fn open_for(
        for_mapping: bool,
        path: &Path,
        open: impl Fn() -> io::Result<File>,
    ) -> io::Result<Self> {
        watch_forks();
        let suitable = || idle_slots().filter(|slot| slot.0.for_mapping == for_mapping);
        if let Ok(wanted) = fs::symlink_metadata(path)
            && let Some(slot) =
                suitable().find(|slot| slot.metadata().is_ok_and(|open| file_id(&open) == file_id(&wanted)))
        {
            return Ok(Self(slot));
        }
        let slot = suitable().find(|slot| slot.0.file().is_err()).unwrap_or_else(|| add_slot(for_mapping));
        loop {
            let forks = FORKS_ENDED.load(SeqCst);
            if FORKS_BEGUN.load(SeqCst) == forks {
                slot.0.descriptor.store(open()?.into_raw_fd(), SeqCst);
                if FORKS_BEGUN.load(SeqCst) == forks {
                    return Ok(Self(slot));
                }
                // A child may have inherited the descriptor before it was in the pool.
                slot.0.close();
            }
            std::thread::yield_now();
        }
    }

    /// Runs `work` on the file. Fails in a forked child.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&File) -> io::Result<T>) -> io::Result<T> {
        work(&*self.0.0.file()?)
    }

    /// Sets the lock on `bytes` to `F_RDLCK`, `F_WRLCK` or `F_UNLCK`. A conflict is [`io::ErrorKind::WouldBlock`].
    pub(super) fn set_lock(&self, kind: c_int, bytes: Range<c_int>) -> io::Result<()> {
        self.0.fcntl(F_OFD_SETLK, kind, bytes).map(drop)
    }

    /// The kind of another owner's lock on `bytes`, or `F_UNLCK`.
    pub(super) fn other_lock(&self, bytes: Range<c_int>) -> io::Result<c_int> {
        self.0.fcntl(F_OFD_GETLK, F_WRLCK, bytes)
    }

    /// Adds a POSIX read lock on `bytes` if the kernel hides OFD read locks from other SQLite connections, which would otherwise wait in
    /// vain for a write lock. It tests the kernel on the `unused` bytes. The lock is never released, because it is one with the lock
    /// of the application's own SQLite.
    pub(super) fn show_to_posix_users(&self, bytes: Range<c_int>, unused: Range<c_int>) -> io::Result<()> {
        self.set_lock(F_RDLCK, unused.clone())?;
        if self.0.fcntl(F_GETLK, F_WRLCK, unused)? == F_UNLCK {
            HIDES_READERS.store(true, SeqCst);
            self.0.fcntl(F_SETLK, F_RDLCK, bytes)?;
        }
        Ok(())
    }
}

impl Drop for LockFile {
    fn drop(&mut self) {
        let _ = (self.with(File::unlock), self.set_lock(F_UNLCK, WHOLE_FILE));
        self.0.close_if_harmless();
        idle_slots().for_each(|slot| slot.close_if_harmless());
    }
}

impl Slot {
    fn file(&self) -> io::Result<ManuallyDrop<File>> {
        match self.descriptor.load(SeqCst) {
            CLOSED => Err(io::Error::from_raw_os_error(libc::EBADF)),
            // SAFETY: the descriptor is open, and in this process only the slot's borrower closes it.
            open => Ok(ManuallyDrop::new(unsafe { File::from_raw_fd(open) })),
        }
    }

    fn close(&self) {
        if let open @ 0.. = self.descriptor.swap(CLOSED, SeqCst) {
            // SAFETY: the slot owned the descriptor.
            unsafe { libc::close(open) };
        }
    }
}

impl Borrowed {
    fn metadata(&self) -> io::Result<fs::Metadata> {
        self.0.file()?.metadata()
    }

    fn fcntl(&self, command: c_int, kind: c_int, bytes: Range<c_int>) -> io::Result<c_int> {
        // SAFETY: the struct has only integers.
        let mut lock: libc::flock = unsafe { std::mem::zeroed() };
        (lock.l_type, lock.l_start, lock.l_len) = (kind as _, bytes.start.into(), bytes.len() as _);
        // SAFETY: all these commands take a pointer to this struct.
        nix::Error::result(unsafe { libc::fcntl(self.0.file()?.as_raw_fd(), command, &raw mut lock) })?;
        Ok(lock.l_type.into())
    }

    fn close_if_harmless(&self) {
        let is_locked = self.fcntl(F_OFD_GETLK, F_WRLCK, WHOLE_FILE).is_ok_and(|kind| kind != F_UNLCK);
        let may_have_hidden_reader =
            HIDES_READERS.load(SeqCst) && self.metadata().is_ok_and(|file| file.nlink() > 0);
        if !is_locked && !may_have_hidden_reader {
            self.0.close();
        }
    }
}

impl Drop for Borrowed {
    fn drop(&mut self) {
        self.0.in_use.store(false, SeqCst);
    }
}

fn slots() -> impl Iterator<Item = &'static Slot> {
    // SAFETY: slots are never freed.
    let follow = |link: &AtomicPtr<Slot>| unsafe { link.load(SeqCst).as_ref() };
    std::iter::successors(follow(&POOL), move |slot| follow(&slot.next))
}

fn idle_slots() -> impl Iterator<Item = Borrowed> {
    slots().filter(|slot| !slot.in_use.swap(true, SeqCst)).map(Borrowed)
}

fn add_slot(for_mapping: bool) -> Borrowed {
    let slot =
        Slot { descriptor: CLOSED.into(), in_use: true.into(), for_mapping, next: AtomicPtr::default() };
    let slot: &Slot = Box::leak(Box::new(slot));
    POOL.update(SeqCst, SeqCst, |first| {
        slot.next.store(first, SeqCst);
        std::ptr::from_ref(slot).cast_mut()
    });
    Borrowed(slot)
}

/// Registers the fork handlers. Doing that twice is harmless, whereas a fork during a `Once` would block the child.
fn watch_forks() {
    extern "C" fn before() {
        FORKS_BEGUN.fetch_add(1, SeqCst);
    }
    extern "C" fn in_parent() {
        FORKS_ENDED.fetch_add(1, SeqCst);
    }
    extern "C" fn in_child() {
        FORKS_ENDED.store(FORKS_BEGUN.load(SeqCst), SeqCst);
        slots().for_each(Slot::close);
    }
    if POOL.load(SeqCst).is_null() {
        // SAFETY: the handlers are async-signal-safe.
        unsafe { libc::pthread_atfork(Some(before), Some(in_parent), Some(in_child)) };
    }
}
