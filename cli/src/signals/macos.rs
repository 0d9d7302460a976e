//! Reads blocked signals with `sigwait` on a thread. It does not tell who sent a signal.

use std::fs::File;
use std::io;

use nix::sys::signal::{SigSet, Signal};
use nix::unistd::getpgrp;
use tokio::sync::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::{BY_TERMINALS, Came, spawn_thread};

/// Keeps all signals, because macOS discards an ignored signal even while it is blocked.
#[expect(clippy::unnecessary_wraps, reason = "it can fail on Linux")]
pub(super) fn not_ignored(signals: &[Signal]) -> io::Result<SigSet> {
    Ok(signals.iter().copied().collect())
}

#[derive(Debug)]
pub(super) struct Source(Mutex<UnboundedReceiver<Signal>>);

impl Source {
    pub(super) fn open(set: SigSet) -> io::Result<Self> {
        let (sender, receiver) = unbounded_channel();
        spawn_thread("leasehold-signals", move || {
            while set.wait().is_ok_and(|signal| sender.send(signal).is_ok()) {}
        })?;
        Ok(Self(Mutex::new(receiver)))
    }

    pub(super) async fn next(&self) -> io::Result<Came> {
        let signal = self.0.lock().await.recv().await.ok_or_else(|| io::Error::other("sigwait failed"))?;
        let from_terminal = BY_TERMINALS.contains(&(signal as i32)) && is_in_foreground();
        Ok(Came { number: signal as u8, from_terminal })
    }
}

/// Whether a terminal can have sent a signal to this process.
fn is_in_foreground() -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| nix::unistd::tcgetpgrp(terminal) == Ok(getpgrp()))
}
