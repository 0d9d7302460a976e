//! A database in a temporary directory, with a manual clock.
#![allow(dead_code, unreachable_pub, reason = "each test binary uses its part")]

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::clock::SystemRng;
use leasehold_core::{Env, Moment, Name, Result, Standing};
use leasehold_sqlite::{Config, Sqlite};
pub use leasehold_testkit::requests::*;
use leasehold_testkit::time::ManualClock;

/// The simulated wall clock at the start of each test, in microseconds since 1970.
pub const WALL: u64 = 1_780_000_000_000_000;

/// A directory with a database, and a simulated machine: its clock and its boot id.
pub struct Rig {
    pub dir: tempfile::TempDir,
    pub clock: Arc<ManualClock>,
    pub boot: String,
    pub service: bool,
}

impl Rig {
    pub fn new() -> Self {
        let clock = Arc::new(ManualClock::new(Moment::BOOT + Duration::from_secs(1000), WALL));
        Self { dir: tempfile::tempdir().unwrap(), clock, boot: "boot-1".into(), service: false }
    }

    /// A rig whose engines open in service mode.
    pub fn for_service() -> Self {
        Self { service: true, ..Self::new() }
    }

    pub fn path(&self) -> PathBuf {
        self.dir.path().join("locks.db")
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

    /// Creates the database.
    pub async fn open_and_close(&self) -> PathBuf {
        drop(self.open().await);
        self.path()
    }

    /// The paths of all liveness files.
    pub fn peers(&self) -> Vec<PathBuf> {
        let list = |directory: PathBuf| {
            directory.read_dir().into_iter().flatten().map(|entry| entry.unwrap().path())
        };
        let files = list(self.dir.path().into()).flat_map(list);
        files.filter(|path| path.extension().is_some_and(|kind| kind == "alive")).collect()
    }

    /// Simulates a restart of the machine, or another machine that mounts the directory. Neither would see the earlier
    /// file locks, so each liveness file is replaced by an unlocked copy.
    pub fn reboot(&mut self, boot: &str, uptime: Duration) {
        for path in self.peers() {
            let unlocked = path.with_extension("copy");
            if std::fs::copy(&path, &unlocked).is_ok() {
                std::fs::rename(unlocked, path).unwrap();
            }
        }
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
