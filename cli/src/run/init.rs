//! `leasehold run` as process 1 of a container, which inherits every orphan there and must reap it.
//!
//! Process 1 only reaps, and starts a second `leasehold` for the work. If one process did both, the reaper could take the
//! exit status of the guardian or of a credential helper away from the code that waits for it.

use std::io;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};

use crate::exit::End;
use crate::guardian::{Reaped, reap};
use crate::signals::Blocked;

/// Runs the same command line in a child, forwards signals to it, and reaps children until it ends.
pub(super) async fn supervise(blocked: &Blocked) -> io::Result<End> {
    let (signals, mut child_ended) = (blocked.listen()?, signal(SignalKind::child())?);
    let child = Command::new(std::env::current_exe()?).args(std::env::args_os().skip(1)).spawn()?;
    let child = Pid::from_child(&child);
    loop {
        while let Reaped::Child(pid, ending) = reap(None)? {
            if pid == child {
                return Ok(ending.into());
            }
        }
        tokio::select! {
            _ = child_ended.recv() => {}
            came = signals.next() => {
                let came = came?;
                if let Some(signal) = Signal::from_named_raw(came.number.into()).filter(|_| !came.from_terminal) {
                    kill_process(child, signal)?;
                }
            }
        }
    }
}
