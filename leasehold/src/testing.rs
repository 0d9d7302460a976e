//! Makes a lock busy, lost or unreachable in your tests, without waiting.
//!
//! ```
//! use std::time::Duration;
//!
//! use leasehold::ErrorKind;
//! use leasehold::testing::{Fault, TestEngine};
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> leasehold::Result<()> {
//!
//! let engine = TestEngine::new();
//! let mutex = engine.connect().await?.mutex("stock/42")?;
//! engine.set("stock/42", Fault::Busy)?;
//! assert_eq!(mutex.lock_within(Duration::from_secs(60)).await.unwrap_err().kind(), ErrorKind::Busy);
//! # Ok(()) }
//! ```

use std::fmt;
use std::sync::Arc;

use leasehold_core::clock::{BootClock, Sleep};
#[doc(inline)]
pub use leasehold_core::testing::Fault;
use leasehold_core::testing::Faults;
use leasehold_core::{Builder, Clock, Env, Moment, Name, Result};
use tokio::time::Instant;

use crate::Connect;
use crate::connect::Url;

/// An in-memory engine with fault injection. Only the clients of this engine and of its clones share its locks and job
/// records.
///
/// It follows tokio's clock, so it works with paused time. In that case, create it and connect in the test's runtime.
#[derive(Clone)]
pub struct TestEngine {
    faults: Faults,
    env: Env,
}

impl TestEngine {
    /// An empty engine without faults.
    #[expect(clippy::disallowed_methods, reason = "this clock is injected")]
    pub fn new() -> Self {
        let clock = TokioClock {
            start: Instant::now(),
            uptime: BootClock.now(),
            wall_micros: BootClock.wall_micros(),
        };
        let env = Env { clock: Arc::new(clock), ..Env::system() };
        Self { faults: Faults::new(env.clone()), env }
    }

    /// Takes the place of [`connect`](crate::connect()). Await it, or pass it to [`connect_with`](crate::blocking::connect_with).
    pub fn connect(&self) -> Connect {
        Builder::new(Url::of(self.faults.clone())).env(self.env.clone()).faults(self.faults.clone())
    }

    /// Sets the fault of a lock, job or pool, replacing any earlier one. If the fault ends existing holds, their guards
    /// are invalid by the time this returns.
    ///
    /// # Errors
    /// As [`Name::new`].
    pub fn set(&self, name: &str, fault: Fault) -> Result<()> {
        Name::new(name).map(|name| self.faults.set(Some(&name), Some(fault)))
    }

    /// Ends the fault of this name. Lost guards stay lost.
    ///
    /// # Errors
    /// As [`Name::new`].
    pub fn clear(&self, name: &str) -> Result<()> {
        Name::new(name).map(|name| self.faults.set(Some(&name), None))
    }

    /// With `false`, every name without a fault of its own is [unreachable](Fault::Unreachable).
    pub fn set_reachable(&self, is_reachable: bool) {
        self.faults.set(None, (!is_reachable).then_some(Fault::Unreachable));
    }
}

impl Default for TestEngine {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for TestEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestEngine").finish_non_exhaustive()
    }
}

/// The real clocks at `start`, advanced by tokio's. It does not count a suspend, so no real engine may use it.
#[derive(Debug)]
struct TokioClock {
    start: Instant,
    uptime: Moment,
    wall_micros: u64,
}

impl Clock for TokioClock {
    fn now(&self) -> Moment {
        self.uptime + self.start.elapsed()
    }

    fn wall_micros(&self) -> u64 {
        self.wall_micros + self.start.elapsed().as_micros() as u64
    }

    #[expect(clippy::disallowed_methods, reason = "this clock is injected")]
    fn sleep_until(&self, at: Moment) -> Sleep {
        // Set no timer for a deadline that never comes, because tokio's paused clock would jump to any timer, however far
        // away it is.
        match self.start.checked_add(at.since(self.uptime)).filter(|_| at != Moment::NEVER) {
            Some(at) => Box::pin(async move { tokio::time::sleep_until(at).await }),
            None => Box::pin(std::future::pending()),
        }
    }
}
