//! What differs between Unix and Windows: forks, signals, and the sockets that wake an event loop.

#[cfg(unix)]
mod fork;
#[cfg(unix)]
mod signal_pipe;
#[cfg(unix)]
mod signals;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::ffi::c_ulong;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use pyo3::prelude::*;
#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;

/// How often this process was asked to stop.
static STOPS: AtomicUsize = AtomicUsize::new(0);

#[pyfunction]
pub(crate) fn stop_count() -> usize {
    STOPS.load(SeqCst)
}

/// Python's identifier of this thread. `threading.get_ident` would not do, because gevent replaces it.
#[expect(unsafe_code, reason = "PyO3 does not wrap it")]
pub(crate) fn thread_ident() -> c_ulong {
    // SAFETY: it has no preconditions.
    unsafe { pyo3::ffi::PyThread_get_thread_ident() }
}
