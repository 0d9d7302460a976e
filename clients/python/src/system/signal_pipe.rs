//! Lets a daemon start a runtime after it has forked and closed its inherited descriptors.
//!
//! tokio opens one pair of sockets for signals, and every later runtime uses their descriptor numbers, whatever those refer to
//! by then. So the first process gives the pair high numbers, which a daemon's own files do not take, and a forked child opens
//! the pair again if it has been closed.

#![expect(unsafe_code, reason = "the standard library cannot choose or examine a descriptor's number")]

use std::io::{Error, Result};
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::Mutex;

use leasehold_binding::Unpoisoned;
use nix::libc;

/// The lowest descriptor number for tokio's socket pair. It is below 256, which is the default limit on macOS.
const FIRST_NUMBER: RawFd = 200;
/// More descriptors than a runtime opens.
const RUNTIME_DESCRIPTORS: RawFd = 16;

type Pair = Vec<(RawFd, Option<libc::ino_t>)>;

static PAIR: Mutex<Option<Pair>> = Mutex::new(None);

/// Call this attached to the interpreter, before a process starts its runtime.
pub(crate) fn prepare_signal_pipe() -> Result<()> {
    match &mut *PAIR.lock().unpoisoned() {
        Some(pair) if pair.iter().all(|(number, known)| inode(*number) == *known) => {}
        Some(pair) => reopen(pair)?,
        none => *none = Some(open()?),
    }
    Ok(())
}

/// Makes tokio open its socket pair while the lower descriptor numbers are occupied. The pair is found as the descriptors
/// that stay open after a runtime is dropped.
fn open() -> Result<Pair> {
    let (socket, _peer) = UnixStream::pair()?;
    let has_room = duplicate(&socket, FIRST_NUMBER + 2 * RUNTIME_DESCRIPTORS).is_some();
    let _lower: Vec<_> = std::iter::from_fn(|| duplicate(&socket, 0))
        .take_while(|taken| has_room && taken.as_raw_fd() < FIRST_NUMBER)
        .collect();
    let free: Vec<_> = (0..RawFd::MAX)
        .filter(|number| inode(*number).is_none())
        .take(RUNTIME_DESCRIPTORS as usize)
        .collect();
    drop(leasehold_core::system::runtime(&mut tokio::runtime::Builder::new_current_thread())?);
    Ok(free.into_iter().map(|number| (number, inode(number))).filter(|(_, inode)| inode.is_some()).collect())
}

fn reopen(pair: &mut Pair) -> Result<()> {
    let sockets = <[UnixStream; 2]>::from(UnixStream::pair()?);
    for ((number, known), socket) in pair.iter_mut().zip(sockets.iter().cycle()) {
        if inode(*number) != *known {
            socket.set_nonblocking(true)?;
            let copy = duplicate(socket, *number).filter(|copy| copy.as_raw_fd() == *number).ok_or_else(|| {
                Error::other(format!(
                    "its descriptor {number} was closed after a fork and is now another file; keep it open, or use no client \
                     before the fork"
                ))
            })?;
            *known = inode(copy.into_raw_fd());
        }
    }
    // tokio panics if it reads from a socket whose peer is closed.
    std::mem::forget(sockets);
    Ok(())
}

/// A copy with the first free number from `lowest` on.
fn duplicate(socket: &UnixStream, lowest: RawFd) -> Option<OwnedFd> {
    // SAFETY: the call replaces no descriptor, and nothing else owns the new one.
    unsafe {
        let number = libc::fcntl(socket.as_raw_fd(), libc::F_DUPFD_CLOEXEC, lowest);
        (number >= 0).then(|| OwnedFd::from_raw_fd(number))
    }
}

fn inode(number: RawFd) -> Option<libc::ino_t> {
    // SAFETY: zeros are a valid `stat`, and the call only fails for a closed descriptor.
    unsafe {
        let mut status: libc::stat = std::mem::zeroed();
        (libc::fstat(number, &raw mut status) == 0).then_some(status.st_ino)
    }
}
