//! With which code `leasehold` ends, and why. The codes are those of `sysexits.h` where it has one.

use std::process::ExitCode;

use leasehold::{Error, ErrorKind};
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
/// The engine is not available, does not let this user in, or its data is damaged.
pub(crate) const UNAVAILABLE: u8 = 69;
/// A defect, or the system refuses something that is always there.
pub(crate) const INTERNAL: u8 = 70;
/// A file cannot be written.
pub(crate) const CANNOT_CREATE: u8 = 73;
/// The lock is busy.
pub(crate) const BUSY: u8 = 75;
/// The lock was lost, or its time was over, before the command had ended.
pub(crate) const LOST: u8 = 76;
/// The command cannot be executed.
pub(crate) const NOT_EXECUTABLE: u8 = 126;
/// The command was not found.
pub(crate) const NOT_FOUND: u8 = 127;

/// How `leasehold` ends if nothing went wrong.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    /// With this code.
    Code(u8),
    /// As whatever it ran, by this signal.
    Signal(u8),
    /// With this code, and without starting the command, because the lock was busy or the job was done.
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

/// Ends us by SIGINT. A shell script stops at Ctrl-C only if what it ran was ended by it; a code is not
/// enough.
fn interrupt_us() {
    // If either fails, or we were told to ignore it, the code says as much as it can.
    let _ = SigSet::from_iter([Signal::SIGINT]).thread_unblock();
    let _ = raise(Signal::SIGINT);
}

/// Why `leasehold` ends early, in words and as a code.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) code: u8,
    pub(crate) message: String,
    /// Whether the same may succeed later.
    pub(crate) is_passing: bool,
}

impl Failure {
    /// With this code, for this reason.
    pub(crate) fn new(code: u8, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), is_passing: false }
    }

    /// Makes a failure of a system call that ought to work.
    pub(crate) fn internal<E: std::fmt::Display>(what: &'static str) -> impl FnOnce(E) -> Self {
        move |error| Self::new(INTERNAL, format!("{what}: {error}"))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match error.kind() {
            ErrorKind::InvalidInput | ErrorKind::Unsupported | ErrorKind::Refused => USAGE,
            ErrorKind::Unavailable | ErrorKind::Denied | ErrorKind::Corrupt => UNAVAILABLE,
            ErrorKind::QueueFull => BUSY,
            ErrorKind::Lost => LOST,
            _ => INTERNAL,
        };
        Self { code, message: error.report(), is_passing: error.is_transient() }
    }
}
