//! Waits for a deadline, a child's exit or a message, without polling.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use leasehold_core::Moment;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::time::TimeSpec;
use nix::sys::timer::{Expiration, TimerSetTimeFlags};
use nix::sys::timerfd::{ClockId, TimerFd, TimerFlags};
use rustix::process::Pid;

pub(super) struct Events {
    ended_children: SignalFd,
    timer: TimerFd,
}

impl Events {
    pub(super) fn new() -> io::Result<Self> {
        let child = SigSet::from_iter([Signal::SIGCHLD]);
        Ok(Self {
            ended_children: SignalFd::with_flags(&child, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?,
            timer: TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC)?,
        })
    }

    /// The child whose exit was reported first since the last call. Call it before reaping, and after each [`wait`](Self::wait).
    pub(super) fn first_exited(&self) -> io::Result<Option<Pid>> {
        // While a SIGCHLD is pending, the kernel discards further ones.
        Ok(self.ended_children.read_signal()?.and_then(|info| Pid::from_raw(info.ssi_pid.try_into().ok()?)))
    }

    /// Waits until a child exits, a message arrives on the pipe `news`, or the time `wake` comes. Returns whether `news` can be
    /// read.
    pub(super) fn wait(&self, wake: Moment, news: Option<&File>) -> io::Result<bool> {
        // Zero would disarm the timer.
        let wake = TimeSpec::from_duration(Duration::from_nanos(wake.as_nanos().max(1)));
        self.timer.set(Expiration::OneShot(wake), TimerSetTimeFlags::TFD_TIMER_ABSTIME)?;

        let mut events = vec![
            PollFd::new(self.ended_children.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.timer.as_fd(), PollFlags::POLLIN),
        ];
        events.extend(news.map(|news| PollFd::new(news.as_fd(), PollFlags::POLLIN)));
        match poll(&mut events, PollTimeout::NONE) {
            Ok(_) | Err(nix::Error::EINTR) => {}
            Err(e) => return Err(e.into()),
        }
        Ok(events.get(2).is_some_and(|e| e.any().unwrap_or(true)))
    }
}
