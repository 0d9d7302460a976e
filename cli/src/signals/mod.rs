//! Signals as events. They are blocked and then read, so that none ends this process before the command has ended.

#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(target_os = "macos", path = "macos.rs")]
mod source;

use std::cell::Cell;
use std::fmt::Display;
use std::io;
use std::pin::pin;

use futures_util::FutureExt;
use nix::sys::signal::{SigSet, SigmaskHow, Signal};

use source::Source;

/// The signals that are forwarded to the command. Job control signals need no forwarding, because they reach the command
/// directly, and all remaining signals concern only this process.
pub(crate) const FORWARDED: [Signal; 8] = [
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGALRM,
    Signal::SIGTERM,
    Signal::SIGWINCH,
];

/// The signals that ask a command to stop.
pub(crate) const STOPS: [Signal; 3] = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT];

/// The signals that usually ask a program to reload its configuration or reopen its logs.
const RELOAD: [Signal; 3] = [Signal::SIGHUP, Signal::SIGUSR1, Signal::SIGUSR2];

/// The signals that a terminal sends to all of its foreground processes. SIGHUP is not among them, because a terminal that
/// closes sends it only to the session leader.
const BY_TERMINALS: [i32; 3] = [Signal::SIGINT as i32, Signal::SIGQUIT as i32, Signal::SIGWINCH as i32];

/// A received signal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Came {
    /// The signal's number.
    pub(crate) number: u8,
    /// Whether a terminal sent it. If so, all foreground processes have received it, including the command.
    pub(crate) from_terminal: bool,
}

impl Came {
    pub(crate) fn signal(self) -> Option<Signal> {
        Signal::try_from(i32::from(self.number)).ok()
    }
}

/// Those of the signals that this `field` of `/proc/PROCESS/status` lists. It fails on macOS.
pub(crate) fn listed(process: impl Display, field: &str, signals: &[Signal]) -> io::Result<SigSet> {
    let status = std::fs::read(format!("/proc/{process}/status"))?;
    let status = String::from_utf8_lossy(&status);
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix(field)?.trim(), 16).ok());
    Ok(signals
        .iter()
        .copied()
        .filter(|&signal| mask.unwrap_or(0) & (1 << (signal as u32 - 1)) != 0)
        .collect())
}

/// Blocked signals. Block them before any thread is started: each thread has a mask of its own.
#[derive(Debug)]
pub(crate) struct Blocked(SigSet);

impl Blocked {
    /// Blocks the forwarded signals, except those that this process was started to ignore, for example by `nohup`.
    pub(crate) fn new() -> io::Result<Self> {
        let set = source::not_ignored(&FORWARDED)?;
        set.thread_block()?;
        Ok(Self(set))
    }

    /// Starts reading them. Call it inside a runtime.
    pub(crate) fn listen(&self) -> io::Result<Signals> {
        Ok(Signals {
            source: Source::open(self.0)?,
            received: Cell::new(SigSet::empty()),
            survives_reload: false,
        })
    }
}

/// Starts a thread that blocks all signals. Subcommands read signals from a descriptor, and a signal that was delivered to a
/// thread that does not block it would end the process instead.
pub(crate) fn spawn_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<()> {
    let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let spawned = std::thread::Builder::new().name(name.into()).spawn(work);
    mask.thread_set_mask()?;
    spawned.map(drop)
}

/// The stream of received signals.
#[derive(Debug)]
pub(crate) struct Signals {
    source: Source,
    received: Cell<SigSet>,
    /// Whether the [`RELOAD`] signals are only for the command, and never end this process.
    pub(crate) survives_reload: bool,
}

impl Signals {
    /// Waits for the next signal. This method is cancel safe.
    pub(crate) async fn next(&self) -> io::Result<Came> {
        let came = self.source.next().await?;
        self.note(came.number);
        Ok(came)
    }

    /// Counts the signal with this number as [received](Self::received).
    pub(crate) fn note(&self, number: u8) {
        if let Some(signal) = self.fatal(number) {
            self.received.set(self.received.get() | signal);
        }
    }

    /// Returns the signal with this number if it is fatal, which means that it ends this process when no command is running.
    fn fatal(&self, number: u8) -> Option<Signal> {
        let signal = Signal::try_from(i32::from(number)).ok()?;
        let is_ignored = signal == Signal::SIGWINCH || self.survives_reload && RELOAD.contains(&signal);
        (!is_ignored).then_some(signal)
    }

    /// Reads the signals that have already arrived.
    pub(crate) async fn read_pending(&self) {
        // This lets the runtime poll the descriptor.
        tokio::task::yield_now().await;
        while matches!(self.next().now_or_never(), Some(Ok(_))) {}
    }

    /// The [fatal](Self::fatal) signals that have been read so far.
    pub(crate) fn received(&self) -> SigSet {
        self.received.get()
    }

    /// One of the [`STOPS`] that has been read.
    pub(crate) fn stop(&self) -> Option<Signal> {
        STOPS.into_iter().find(|&signal| self.received().contains(signal))
    }
}

/// Which came first: the result of the work, or a signal that ends the process.
pub(crate) enum Either<T> {
    Done(T),
    Interrupted(u8),
}

impl Signals {
    /// Runs `work` until it completes or a [fatal](Self::fatal) signal arrives.
    pub(crate) async fn or<T>(&self, work: impl Future<Output = T>) -> io::Result<Either<T>> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return Ok(Either::Done(done)),
                came = self.next() => {
                    let number = came?.number;
                    if self.fatal(number).is_some() {
                        return Ok(Either::Interrupted(number));
                    }
                }
            }
        }
    }
}
