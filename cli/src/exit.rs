//! The exit codes of `leasehold`, and the failures behind them. The codes follow `sysexits.h` where it has a suitable one.

use std::process::ExitCode;

use leasehold::{Error, ErrorKind};
use leasehold_core::mark::{Marked, Marks};
use leasehold_core::system::{MORE_DESCRIPTORS, check_descriptors};
use nix::sys::signal::{SigSet, Signal, raise};

use crate::guardian::Ending;

/// `doctor` found warnings. This code and `UNSAFE` are those of Nagios plugins.
pub(crate) const WARNINGS: u8 = 1;
/// `history --max-age` found a job without a recent success.
pub(crate) const OVERDUE: u8 = 1;
/// `doctor` found something unsafe.
pub(crate) const UNSAFE: u8 = 2;
/// Bad usage; nothing was sent.
pub(crate) const USAGE: u8 = 64;
/// The engine is unavailable, denies access to this user, or has corrupt data.
pub(crate) const UNAVAILABLE: u8 = 69;
/// A bug, or the failure of a system call that should always succeed.
pub(crate) const INTERNAL: u8 = 70;
/// A file cannot be written.
pub(crate) const CANNOT_CREATE: u8 = 73;
/// The lock is busy.
pub(crate) const BUSY: u8 = 75;
/// The lock was lost, or reached its time limit, before the command ended.
pub(crate) const LOST: u8 = 76;
/// The command cannot be executed.
pub(crate) const NOT_EXECUTABLE: u8 = 126;
/// The command was not found.
pub(crate) const NOT_FOUND: u8 = 127;

/// How `leasehold` exits if it has not failed itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    /// Exit with this code.
    Code(u8),
    /// Exit as if killed by this signal, which ended the command or interrupted `leasehold` itself.
    Signal(u8),
    /// Exit with this code. The command was not started, because the lock was busy or the job was already done.
    Skipped(u8),
}

impl From<Ending> for End {
    fn from(ending: Ending) -> Self {
        match ending {
            Ending::Exited(code) => Self::Code(code),
            Ending::Killed(signal) => Self::Signal(signal),
        }
    }
}

impl From<End> for ExitCode {
    fn from(end: End) -> Self {
        match end {
            End::Code(code) | End::Skipped(code) => code.into(),
            End::Signal(signal) => {
                if i32::from(signal) == Signal::SIGINT as i32 {
                    interrupt_us();
                }
                (128 | signal).into()
            }
        }
    }
}

/// Kills this process with SIGINT. On Ctrl-C, a shell script stops only if its child died of that signal; an exit code is
/// not enough.
fn interrupt_us() {
    // If either call fails, or this process ignores SIGINT, the exit code reports the signal instead.
    let _ = SigSet::from_iter([Signal::SIGINT]).thread_unblock();
    let _ = raise(Signal::SIGINT);
}

/// Why `leasehold` exits early: a message and an exit code.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) code: u8,
    pub(crate) message: String,
    /// Whether the failure is transient, so that a retry may succeed.
    pub(crate) is_passing: bool,
    /// The marks of the library's error, if the failure was made from one.
    pub(crate) marks: Marks,
}

impl Failure {
    /// Creates a failure with this exit code and message.
    pub(crate) fn new(code: u8, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), is_passing: false, marks: Marks::default() }
    }

    /// Returns a function that converts the error of a system call that should always succeed into a failure.
    pub(crate) fn internal<E: std::fmt::Display>(what: &'static str) -> impl FnOnce(E) -> Self {
        move |error| match check_descriptors() {
            Ok(()) => Self::new(INTERNAL, format!("{what}: {error}")),
            Err(_) => Self::new(INTERNAL, format!("{what}: {error}; {MORE_DESCRIPTORS}")),
        }
    }

    pub(crate) fn without_runtime(error: std::io::Error) -> Self {
        Self::new(INTERNAL, format!("cannot start: {error}"))
    }
}

impl Marked for Failure {
    fn marks(&self) -> Marks {
        self.marks
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match error.kind() {
            ErrorKind::InvalidInput | ErrorKind::Unsupported | ErrorKind::Refused => USAGE,
            ErrorKind::Unavailable | ErrorKind::Denied | ErrorKind::Corrupt => UNAVAILABLE,
            ErrorKind::Busy | ErrorKind::QueueFull => BUSY,
            ErrorKind::Lost => LOST,
            _ => INTERNAL,
        };
        Self { code, message: error.report(), is_passing: error.is_transient(), marks: error.marks() }
    }
}
