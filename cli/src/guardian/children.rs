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

/// Collects the exit status of this child, or of any child, if it has exited. Does not block.
pub(crate) fn reap(child: Option<Pid>) -> io::Result<Reaped> {
    loop {
        let waited = match child {
            Some(_) => rustix::process::waitpid(child, WaitOptions::NOHANG),
            None => rustix::process::wait(WaitOptions::NOHANG),
        };
        return match waited {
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
