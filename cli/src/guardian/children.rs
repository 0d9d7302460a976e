//! Reaps child processes.

use std::io;

use rustix::io::Errno;
use rustix::process::{Pid, WaitOptions};

use super::wire::Ending;

/// What [`reap`] found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reaped {
    /// This child has ended.
    Child(Pid, Ending),
    /// The process has children, but none of them has exited.
    Nothing,
    /// There are no children.
    NoneLeft,
}

/// Collects the exit status of one child that has exited. Does not block.
pub(crate) fn reap() -> io::Result<Reaped> {
    loop {
        return match rustix::process::wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => {
                let code = status.exit_status().map(|code| Ending::Exited(code.to_le_bytes()[0]));
                let signal =
                    status.terminating_signal().map(|signal| Ending::Killed(signal.to_le_bytes()[0]));
                match code.or(signal) {
                    Some(ending) => Ok(Reaped::Child(pid, ending)),
                    None => continue,
                }
            }
            Ok(None) => Ok(Reaped::Nothing),
            Err(Errno::CHILD) => Ok(Reaped::NoneLeft),
            Err(Errno::INTR) => continue,
            Err(e) => Err(e.into()),
        };
    }
}
