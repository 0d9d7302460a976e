//! Clocks for the code under test. A server's own clock is controlled through [`Server`](crate::Server).

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use leasehold_core::clock::{BootClock, Clock, Env, Moment, Sleep};
use tokio::sync::Notify;

/// An environment with this clock and the system's randomness.
pub fn env(clock: &Arc<impl Clock>) -> Env {
    Env { clock: Arc::clone(clock) as Arc<dyn Clock>, ..Env::system() }
}

/// A clock that moves only when the test moves it. By default, both of its readings start at zero.
#[derive(Debug, Default)]
pub struct ManualClock {
    nanos: Arc<AtomicU64>,
    wall_micros: AtomicU64,
    /// A `watch` channel would wake the sleepers in a random order.
    moved: Arc<Notify>,
}

impl ManualClock {
    /// A clock with these readings.
    pub fn new(now: Moment, wall_micros: u64) -> Self {
        Self {
            nanos: Arc::new(now.as_nanos().into()),
            wall_micros: wall_micros.into(),
            moved: Arc::default(),
        }
    }

    /// Advances both readings, and ends the sleeps that are due.
    pub fn advance(&self, span: Duration) {
        self.wall_micros.fetch_add(span.as_micros() as u64, SeqCst);
        self.nanos.fetch_add(span.as_nanos() as u64, SeqCst);
        self.moved.notify_waiters();
    }

    /// Advances by a second, and lets the tasks of a single-threaded runtime do what is due.
    pub async fn tick(&self) {
        self.advance(Duration::from_secs(1));
        // No task under test needs this many polls.
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
    }

    /// Sets only the time since boot. An earlier time simulates a reboot.
    pub fn set_uptime(&self, uptime: Duration) {
        self.nanos.store(uptime.as_nanos() as u64, SeqCst);
        self.moved.notify_waiters();
    }

    /// Sets only the wall clock.
    pub fn set_wall(&self, micros: u64) {
        self.wall_micros.store(micros, SeqCst);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Moment {
        Moment::from_nanos(self.nanos.load(SeqCst))
    }

    fn wall_micros(&self) -> u64 {
        self.wall_micros.load(SeqCst)
    }

    fn sleep_until(&self, at: Moment) -> Sleep {
        let (nanos, moved) = (Arc::clone(&self.nanos), Arc::clone(&self.moved));
        Box::pin(async move {
            loop {
                let next = moved.notified();
                if nanos.load(SeqCst) >= at.as_nanos() {
                    return;
                }
                next.await;
            }
        })
    }
}

/// The system's clock with an error that the test chooses. A sleep lasts as long in real time as it had left when it began.
#[derive(Debug)]
pub struct SkewedClock {
    slowdown: u32,
    skipped_nanos: AtomicU64,
    wall_offset_seconds: AtomicI64,
}

impl Default for SkewedClock {
    fn default() -> Self {
        Self::slowed(1)
    }
}

impl SkewedClock {
    /// A clock whose time since boot passes `slowdown` times slower.
    pub fn slowed(slowdown: u32) -> Self {
        Self { slowdown, skipped_nanos: 0.into(), wall_offset_seconds: 0.into() }
    }

    /// A clock whose wall time is this many seconds ahead of the system's.
    pub fn with_wall_offset(seconds: i64) -> Self {
        Self { wall_offset_seconds: seconds.into(), ..Self::default() }
    }

    /// Puts the wall time this many seconds ahead of the system's.
    pub fn set_wall_offset(&self, seconds: i64) {
        self.wall_offset_seconds.store(seconds, SeqCst);
    }

    /// Makes the time since boot jump forward.
    pub fn skip(&self, span: Duration) {
        self.skipped_nanos.fetch_add(span.as_nanos() as u64, SeqCst);
    }
}

impl Clock for SkewedClock {
    fn now(&self) -> Moment {
        let uptime = BootClock.now().since(Moment::BOOT) / self.slowdown;
        Moment::from_nanos(self.skipped_nanos.load(SeqCst)) + uptime
    }

    fn wall_micros(&self) -> u64 {
        BootClock.wall_micros().saturating_add_signed(self.wall_offset_seconds.load(SeqCst) * 1_000_000)
    }

    fn sleep_until(&self, at: Moment) -> Sleep {
        let left = at.since(self.now());
        BootClock.sleep_until(BootClock.now() + left)
    }
}

/// Which sleeps end, so that a test does not depend on the speed of the machine.
#[derive(Debug, Clone, Copy)]
pub enum Timers {
    /// No sleep ends.
    Never,
    /// Sleeps of at most this length end, such as a retry's backoff. Longer ones, such as timeouts, never do.
    UpTo(Duration),
    /// Every sleep ends after yielding once.
    Immediate,
}

impl Timers {
    /// An environment with the readings of `clock` and these timers.
    pub fn on(self, clock: impl Clock) -> Env {
        env(&Arc::new(WithTimers { clock, timers: self }))
    }
}

#[derive(Debug)]
struct WithTimers<C> {
    clock: C,
    timers: Timers,
}

impl<C: Clock> Clock for WithTimers<C> {
    fn now(&self) -> Moment {
        self.clock.now()
    }

    fn wall_micros(&self) -> u64 {
        self.clock.wall_micros()
    }

    fn sleep_until(&self, at: Moment) -> Sleep {
        match self.timers {
            Timers::UpTo(longest) if at.since(self.now()) <= longest => self.clock.sleep_until(at),
            Timers::UpTo(_) | Timers::Never => Box::pin(pending()),
            Timers::Immediate => Box::pin(tokio::task::yield_now()),
        }
    }
}
