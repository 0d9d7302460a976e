//! Counts the signals that ask this process to stop, so that a job can tell whether one arrived while it ran.
//!
//! It wraps the operating system's handlers instead of Python's, which works from any thread and leaves `signal.getsignal`
//! as it is.

#![expect(unsafe_code, reason = "signal handlers have only a C interface")]

use std::ffi::{c_int, c_void};
use std::mem::{transmute, zeroed};
use std::ptr::{null, null_mut};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use nix::libc::{self, SIGINT, SIGQUIT, SIGTERM};
use pyo3::prelude::*;

use super::STOPS;

type Plain = extern "C" fn(c_int);
type WithInfo = extern "C" fn(c_int, *mut c_void, *mut c_void);

/// The wrapped handlers of each type, by signal.
static PLAIN: [AtomicUsize; 16] = [const { AtomicUsize::new(0) }; 16];
static WITH_INFO: [AtomicUsize; 16] = [const { AtomicUsize::new(0) }; 16];

/// Wraps the signal's handler, if it has one. Repeat it only for Python's own handler: another may call ours, and so itself.
#[pyfunction]
pub(crate) fn count_stops(signal: c_int, has_python_handler: bool) {
    // SAFETY: zeros are a valid `sigaction`, and a wrapper has the type of the handler that it replaces.
    unsafe {
        let mut action: libc::sigaction = zeroed();
        if ![SIGINT, SIGQUIT, SIGTERM].contains(&signal)
            || libc::sigaction(signal, null(), &raw mut action) != 0
            || signal == SIGQUIT && only_dumps(&action, has_python_handler)
        {
            return;
        }
        let (wrapped, wrapper) = match action.sa_flags & libc::SA_SIGINFO {
            0 => (&PLAIN, plain as Plain as usize),
            _ => (&WITH_INFO, with_info as WithInfo as usize),
        };
        if ![libc::SIG_DFL, libc::SIG_IGN, wrapper].contains(&action.sa_sigaction) {
            wrapped[signal as usize].store(action.sa_sigaction, SeqCst);
            action.sa_sigaction = wrapper;
            libc::sigaction(signal, &raw const action, null_mut());
        }
    }
}

/// Whether `action` is the handler of `faulthandler.register`, which only dumps tracebacks and does not stop the process.
/// Python's own handler can have the same flags, but is recognized because it also handles SIGINT or SIGTERM.
fn only_dumps(action: &libc::sigaction, has_python_handler: bool) -> bool {
    let flags = libc::SA_ONSTACK | libc::SA_RESTART;
    let others = [SIGINT, SIGTERM].map(|signal| PLAIN[signal as usize].load(SeqCst));
    action.sa_flags & (flags | libc::SA_SIGINFO | libc::SA_NODEFER) == flags
        && !(has_python_handler && (others == [0, 0] || others.contains(&action.sa_sigaction)))
}

extern "C" fn plain(signal: c_int) {
    STOPS.fetch_add(1, SeqCst);
    // SAFETY: `count_stops` has stored a handler of this type.
    unsafe { transmute::<usize, Plain>(PLAIN[signal as usize].load(SeqCst))(signal) }
}

extern "C" fn with_info(signal: c_int, info: *mut c_void, context: *mut c_void) {
    STOPS.fetch_add(1, SeqCst);
    // SAFETY: `count_stops` has stored a handler of this type.
    unsafe { transmute::<usize, WithInfo>(WITH_INFO[signal as usize].load(SeqCst))(signal, info, context) }
}
