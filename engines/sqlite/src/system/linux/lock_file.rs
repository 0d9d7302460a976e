//! File descriptors for the two kinds of lock that belong to an open file description: `flock` and OFD locks.
//!
//! The descriptors are kept in a process-wide pool, for two reasons:
//! - A forked child shares its parent's open file descriptions, so it would keep the locks after the parent is killed.
//!   A fork handler therefore closes all descriptors of the pool in the child.
//! - Closing any descriptor of a file releases the process's POSIX locks on that file, including those of the
//!   application's own SQLite. An unused descriptor therefore stays open, for reuse, while its file has any lock.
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

/// The head of the pool: a linked list of slots, which are added but never removed.
static POOL: AtomicPtr<Slot> = AtomicPtr::new(std::ptr::null_mut());
static FORKS_BEGUN: AtomicUsize = AtomicUsize::new(0);
static FORKS_ENDED: AtomicUsize = AtomicUsize::new(0);
/// Whether the kernel hides OFD read locks from POSIX queries, and POSIX read locks from OFD queries, as gVisor does.
static HIDES_READERS: AtomicBool = AtomicBool::new(false);

#[derive(Debug)]
struct Slot {
    descriptor: AtomicI32,
    in_use: AtomicBool,
    /// Whether this descriptor is for `mmap`. Such a descriptor is never locked, because a forked child inherits the
    /// mapping, which keeps the open file description and its locks alive even after the child has closed the
    /// descriptor.
    for_mapping: bool,
    next: AtomicPtr<Self>,
}

/// Exclusive access to a slot. Dropping it returns the slot to the pool.
#[derive(Debug)]
struct Borrowed(&'static Slot);

/// An open file whose locks end when this is dropped or the process dies.
#[derive(Debug)]
pub(crate) struct LockFile(Borrowed);

impl LockFile {
    /// Reuses an idle descriptor of the file at `path` if the pool has one, and otherwise calls `open`.
    pub(crate) fn open(path: &Path, open: impl Fn() -> io::Result<File>) -> io::Result<Self> {
        Self::open_for(false, path, open)
    }

    pub(super) fn open_for(
        for_mapping: bool,
        path: &Path,
        open: impl Fn() -> io::Result<File>,
    ) -> io::Result<Self> {
        register_fork_handlers();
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
                // The process forked while the file was being opened, so the child may have inherited the descriptor
                // before it was in the pool, and would not close it. Open the file again, to get a description that no
                // child shares.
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

    /// The kind of lock that another owner holds on `bytes`, or `F_UNLCK` if there is none.
    pub(super) fn other_lock(&self, bytes: Range<c_int>) -> io::Result<c_int> {
        self.0.fcntl(F_OFD_GETLK, F_WRLCK, bytes)
    }

    /// Adds a POSIX read lock on `bytes` if the kernel hides OFD read locks from other SQLite connections. Those
    /// connections would otherwise see no reader, and keep trying for a write lock that they cannot get. To test the
    /// kernel, this locks and queries the `unused` bytes.
    ///
    /// The POSIX lock is never released, because it belongs to the process: releasing it would also release the lock
    /// that the application's own SQLite has on these bytes.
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

/// Registers the fork handlers while the pool is still empty. Two threads may both register them, which is harmless. A
/// `Once` would be worse, because a child that is forked while it runs would block on it forever.
fn register_fork_handlers() {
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
