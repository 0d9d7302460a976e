//! Reads blocked signals from a `signalfd`, which also tells who sent each.

use std::{fs, io};

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use tokio::io::unix::AsyncFd;

use super::{BY_TERMINALS, Came};

/// The `si_code` of a signal that the kernel itself has sent (`SI_KERNEL`), as it does for a terminal.
const FROM_KERNEL: i32 = 0x80;

/// Leaves out the signals that this process ignores, because Linux delivers those too once they are blocked.
pub(super) fn not_ignored(signals: &[Signal]) -> io::Result<SigSet> {
    let ignored = ignored(&fs::read_to_string("/proc/self/status")?);
    Ok(signals.iter().copied().filter(|&signal| ignored & (1 << (signal as u32 - 1)) == 0).collect())
}

/// Parses the mask of ignored signals from the text of `/proc/PID/status`.
fn ignored(status: &str) -> u64 {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_nohup_ignores_is_known() {
        assert_eq!(ignored("Name:\tx\nSigBlk:\t0000000000000000\nSigIgn:\t0000000000001001\n"), 0x1001);
        assert_eq!(ignored("Name:\tx\n"), 0);
    }
}
