//! Reads blocked signals from a `signalfd`, which also tells who sent each.

use std::io;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use tokio::io::unix::AsyncFd;

use super::{BY_TERMINALS, Came, listed};

/// The `si_code` of a signal that the kernel itself has sent (`SI_KERNEL`), as it does for a terminal.
const FROM_KERNEL: i32 = 0x80;

/// Leaves out the signals that this process ignores, because Linux delivers those too once they are blocked.
pub(super) fn not_ignored(signals: &[Signal]) -> io::Result<SigSet> {
    let ignored = listed("self", "SigIgn:", signals)?;
    Ok(signals.iter().copied().filter(|&signal| !ignored.contains(signal)).collect())
}

#[derive(Debug)]
pub(super) struct Source(AsyncFd<SignalFd>);

impl Source {
    #[expect(
        deprecated,
        reason = "the successor is unsafe, and asks for what a SignalFd does: to own its descriptor"
    )]
    pub(super) fn open(set: SigSet) -> io::Result<Self> {
        let fd = SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
        Ok(Self(AsyncFd::new(fd)?))
    }

    pub(super) async fn next(&self) -> io::Result<Came> {
        loop {
            let mut ready = self.0.readable().await?;
            match ready.get_inner().read_signal()? {
                Some(info) => {
                    let number = info.ssi_signo.to_le_bytes()[0];
                    let from_terminal =
                        info.ssi_code == FROM_KERNEL && BY_TERMINALS.contains(&i32::from(number));
                    return Ok(Came { number, from_terminal });
                }
                None => ready.clear_ready(),
            }
        }
    }
}
