//! Injectable sources of time and randomness.
//!
//! Deadlines use the boot-time clock (`CLOCK_BOOTTIME` on Linux), which keeps running while the machine is suspended.
//! `std::time::Instant` may stop during a suspend, so a holder that used it could consider an expired lease valid.

mod in_time;
#[cfg(test)]
pub(crate) mod manual;

use std::fmt;
use std::future::poll_fn;
use std::ops::{Add, Sub};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rand::TryRng;
use rand::rngs::SysRng;
use tokio::runtime::Handle;

pub use in_time::InTime;

/// A point on a boot-time clock, in nanoseconds since boot. Moments of two machines cannot be compared.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Moment(u64);

impl Moment {
    /// When the machine started.
    pub const BOOT: Self = Self(0);
    /// The latest possible moment, for a deadline that never passes.
    pub const NEVER: Self = Self(u64::MAX);

    /// Creates a moment from nanoseconds since boot.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Nanoseconds since boot.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// The time from `earlier` to this moment; zero if `earlier` is later.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.nanos_since(earlier))
    }

    /// Like [`since`](Self::since), in nanoseconds.
    pub(crate) const fn nanos_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Adds nanoseconds, saturating at [`NEVER`](Self::NEVER).
    pub(crate) const fn plus(self, nanos: u64) -> Self {
        Self(self.0.saturating_add(nanos))
    }
}

impl Add<Duration> for Moment {
    type Output = Self;

    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(nanos(span)))
    }
}

impl Sub<Duration> for Moment {
    type Output = Self;

    fn sub(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(nanos(span)))
    }
}

/// Converts a span to nanoseconds, saturating at 584 years. Arithmetic on `u64` is much cheaper than on `Duration`, and
/// every acquisition does some.
pub(crate) const fn nanos(span: Duration) -> u64 {
    span.as_secs().saturating_mul(1_000_000_000).saturating_add(span.subsec_nanos() as u64)
}

impl fmt::Debug for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::NEVER {
            f.write_str("never")
        } else {
            write!(f, "{:?}", Duration::from_nanos(self.0))
        }
    }
}

/// The future that [`Clock::sleep_until`] returns.
pub type Sleep = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A boot-time clock with timers.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// The current time. It must be monotonic, and keep advancing while the machine is suspended.
    fn now(&self) -> Moment;

    /// The wall-clock time, in microseconds since 1970. It may jump, so a holder's deadline never depends on it. It is
    /// used as a lower bound for tokens, and to schedule jobs.
    fn wall_micros(&self) -> u64;

    /// Resolves at `at` or a little later, never earlier. It may be dropped at any time.
    fn sleep_until(&self, at: Moment) -> Sleep;
}

/// A source of random numbers.
pub trait Rng: fmt::Debug + Send + Sync + 'static {
    /// Returns 128 random bits. They become claim ids, so outside of tests they must be unpredictable and must not
    /// repeat.
    fn next(&self) -> u128;
}

/// The clock and the source of randomness of a client or an engine. Tests can replace both.
#[derive(Clone, Debug)]
pub struct Env {
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The source of randomness.
    pub rng: Arc<dyn Rng>,
}

impl Env {
    /// The operating system's clock and randomness: [`BootClock`] and [`SystemRng`].
    pub fn system() -> Self {
        Self { clock: Arc::new(BootClock), rng: Arc::new(SystemRng) }
    }

    /// The clock's current time.
    pub fn now(&self) -> Moment {
        self.clock.now()
    }
}

/// The boot-time clock of this machine.
///
/// It keeps running during a suspend on Linux, Android and Windows. Other systems use `CLOCK_MONOTONIC`, which stops
/// during a suspend on some of them.
#[derive(Debug, Clone, Copy, Default)]
pub struct BootClock;

impl Clock for BootClock {
    fn now(&self) -> Moment {
        Moment(crate::system::boot_nanos())
    }

    #[expect(clippy::disallowed_methods, reason = "this is the clock that others must use")]
    fn wall_micros(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_micros() as u64)
    }

    #[expect(clippy::disallowed_methods, reason = "this is the clock that others must use")]
    fn sleep_until(&self, at: Moment) -> Sleep {
        let clock = *self;
        Box::pin(async move {
            // tokio's timers stop during a suspend, so sleep in short steps and recheck the clock after each.
            loop {
                let left = at.since(clock.now());
                if left.is_zero() {
                    return;
                }
                let home = Handle::current().id();
                let mut timer = pin!(tokio::time::sleep(left.min(Duration::from_secs(1))));
                poll_fn(|cx| {
                    // The future may move to another runtime, and a timer panics once its own runtime has ended.
                    let moved = Handle::try_current().is_ok_and(|here| here.id() != home);
                    // After a suspend or a pause, the deadline may have passed although the timer has not fired.
                    if moved || clock.now() >= at { Poll::Ready(()) } else { timer.as_mut().poll(cx) }
                })
                .await;
            }
        })
    }
}

/// The operating system's randomness. Each number comes from the kernel. A generator in the process's memory would be
/// duplicated in copies of the process, such as those restored from one snapshot, and they would draw the same claim ids.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemRng;

impl Rng for SystemRng {
    fn next(&self) -> u128 {
        let mut bytes = [0; 16];
        SysRng.try_fill_bytes(&mut bytes).expect("the operating system has randomness");
        u128::from_ne_bytes(bytes)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn who_was_stopped_does_not_wait_for_the_timer() {
        let at = BootClock.now() + Duration::from_millis(5);
        let mut sleep = BootClock.sleep_until(at);
        let polled = poll_fn(|cx| {
            let before = sleep.as_mut().poll(cx).is_ready();
            // Busy-wait, so that the timer cannot fire: this task does not let the runtime run.
            while BootClock.now() < at {}
            Poll::Ready((before, sleep.as_mut().poll(cx).is_ready()))
        });
        assert_eq!(polled.await, (false, true));
    }

    #[tokio::test]
    async fn a_sleep_outlives_the_runtime_that_it_began_in() {
        let mut sleep = BootClock.sleep_until(Moment::NEVER);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
                assert!(runtime.block_on(async { (&mut sleep).now_or_never() }).is_none());
            });
        });
        assert!(sleep.now_or_never().is_none());
    }
}
