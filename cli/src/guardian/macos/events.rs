//! Waits for a message in short steps, between which the guardian checks its deadline and its children.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use leasehold_core::clock::BootClock;
use leasehold_core::{Clock, Moment};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::process::Pid;

const STEP_MS: u8 = 20;

pub(super) struct Events;

#[expect(clippy::unnecessary_wraps, clippy::unused_self, reason = "the same interface as on Linux")]
impl Events {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self)
    }

    /// Always `None`, because the command is the only child.
    pub(super) fn first_exited(&self) -> io::Result<Option<Pid>> {
        Ok(None)
    }

    /// Waits briefly, and until `wake` at the latest, for a message on the pipe `news`. Returns whether `news` can be read.
    pub(super) fn wait(&self, wake: Moment, news: Option<&File>) -> io::Result<bool> {
        let millis =
            u8::try_from(wake.since(BootClock.now()).as_millis()).unwrap_or(STEP_MS).clamp(1, STEP_MS);
        let mut events = Vec::from_iter(news.map(|news| PollFd::new(news.as_fd(), PollFlags::POLLIN)));
        match poll(&mut events, PollTimeout::from(millis)) {
            Ok(ready) => Ok(ready > 0),
            Err(nix::Error::EINTR) => Ok(false),
            Err(e) => Err(e.into()),
        }
    }
}
