//! A clock that tests set, and a folder of their own.
#![allow(dead_code, unreachable_pub, reason = "each test binary uses its part")]

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold_core::clock::{BootClock, Sleep, SystemRng};
use leasehold_core::{Clock, Env, Moment, Name, Result, Standing};
use leasehold_sqlite::{Config, Sqlite};
pub use leasehold_testkit::requests::*;

/// A clock that stands still until it is set. Sleeps on it are real.
#[derive(Debug, Default)]
pub struct HandClock {
    nanos: AtomicU64,
    wall: AtomicU64,
}

impl HandClock {
    pub fn advance(&self, span: Duration) {
        self.nanos.fetch_add(span.as_nanos() as u64, Ordering::SeqCst);
        self.wall.fetch_add(span.as_micros() as u64, Ordering::SeqCst);
    }

    /// So long after the start of the machine.
    pub fn set_uptime(&self, span: Duration) {
        self.nanos.store(span.as_nanos() as u64, Ordering::SeqCst);
    }

    pub fn set_wall(&self, micros: u64) {
        self.wall.store(micros, Ordering::SeqCst);
    }

    pub fn moment(&self) -> Moment {
        Moment::from_nanos(self.nanos.load(Ordering::SeqCst))
    }
}

impl Clock for HandClock {
    fn now(&self) -> Moment {
        self.moment()
    }

    fn wall_micros(&self) -> u64 {
        self.wall.load(Ordering::SeqCst)
    }

    fn sleep_until(&self, at: Moment) -> Sleep {
        BootClock.sleep_until(at)
    }
}

/// When the tests begin, in microseconds since 1970.
pub const WALL: u64 = 1_780_000_000_000_000;

/// A folder with a database, and the machine that it is on.
pub struct Rig {
    pub folder: tempfile::TempDir,
    pub clock: Arc<HandClock>,
    pub boot: String,
    pub service: bool,
}

impl Rig {
    pub fn new() -> Self {
        let clock = Arc::new(HandClock::default());
        clock.set_uptime(Duration::from_secs(1000));
        clock.set_wall(WALL);
        Self { folder: tempfile::tempdir().unwrap(), clock, boot: "boot-1".into(), service: false }
    }

    /// Its engines open in service mode.
    pub fn for_service() -> Self {
        Self { service: true, ..Self::new() }
    }

    pub fn path(&self) -> PathBuf {
        self.folder.path().join("locks.db")
    }

    pub fn config(&self) -> Config {
        let mut config = Config::new(self.path());
        config.boot_id = Some(self.boot.clone());
        if self.service { config.for_service() } else { config }
    }

    pub async fn try_open(&self) -> Result<Sqlite> {
        Sqlite::open(self.config(), Env { clock: self.clock.clone(), rng: Arc::new(SystemRng) }).await
    }

    pub async fn open(&self) -> Sqlite {
        self.try_open().await.unwrap()
    }

    /// Makes the database.
    pub async fn open_and_close(&self) -> PathBuf {
        drop(self.open().await);
        self.path()
    }

    /// The machine starts again.
    pub fn reboot(&mut self, boot: &str, uptime: Duration) {
        boot.clone_into(&mut self.boot);
        self.clock.set_uptime(uptime);
    }
}

pub fn name(name: &str) -> Name {
    Name::new(name).unwrap()
}

pub fn is_queued(standing: &Standing) -> bool {
    matches!(standing, Standing::Queued { .. })
}
