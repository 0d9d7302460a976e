//! The lock service: its replicas, and the engine behind them.

use std::io;
use std::sync::Arc;

use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::{self, Redis};
use leasehold_testkit::replica::Replica;
use leasehold_testkit::{Server, TempDir};

use super::Servers;
use super::ensemble::Ensemble;

/// Replicas on one engine.
pub(super) struct Service {
    // Declared first, so that the replicas are dropped before their storage.
    replicas: Vec<Replica>,
    storage: Storage,
}

enum Storage {
    /// The directory of the SQLite file.
    File(TempDir),
    Servers(Arc<dyn Servers>),
}

/// Which wall clock the replicas have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wall {
    Real,
    /// One that a test can set.
    Fake,
}

impl Service {
    /// One replica on a new SQLite file.
    pub(super) fn on_sqlite(wall: Wall) -> io::Result<Arc<Self>> {
        let directory = leasehold_testkit::scratch()?;
        let url = format!("sqlite:{}/service.db", directory.path().display());
        Self::start(1, &url, Storage::File(directory), wall)
    }

    pub(super) fn on_redis() -> io::Result<Arc<Self>> {
        Self::on(super::redis(redis::Kind::One, Redis::builder())?, Wall::Real)
    }

    pub(super) fn on_postgres() -> io::Result<Arc<Self>> {
        Self::on(Arc::new(Postgres::start()?), Wall::Real)
    }

    pub(super) fn on_etcd() -> io::Result<Arc<Self>> {
        Self::on(Arc::new(Etcd::start()?), Wall::Real)
    }

    /// Two replicas on these servers.
    pub(super) fn on(servers: Arc<dyn Servers>, wall: Wall) -> io::Result<Arc<Self>> {
        Self::start(2, &servers.url(), Storage::Servers(servers), wall)
    }

    fn start(count: usize, engine: &str, storage: Storage, wall: Wall) -> io::Result<Arc<Self>> {
        let replicas = (0..count).map(|_| Replica::start(&["replica", engine], wall == Wall::Fake));
        Ok(Arc::new(Self { replicas: replicas.collect::<io::Result<_>>()?, storage }))
    }
}

impl Servers for Service {
    fn url(&self) -> String {
        let addresses: Vec<_> = self.replicas.iter().map(|replica| replica.addr().to_string()).collect();
        format!("leasehold://{}", addresses.join(","))
    }

    /// Each client gets one replica, so that no failover hides an error and a test knows which replica it asks.
    fn url_for(&self, client: usize) -> String {
        format!("leasehold://{}", self.replicas[client % self.replicas.len()].addr())
    }

    fn own(&self) -> Vec<&Server> {
        let behind = match &self.storage {
            Storage::File(_) => Vec::new(),
            Storage::Servers(servers) => servers.own(),
        };
        [behind, self.members()].concat()
    }

    fn wipe(&self) -> io::Result<()> {
        self.replicas.iter().try_for_each(|replica| replica.kill())?;
        match &self.storage {
            Storage::File(directory) => {
                std::fs::remove_dir_all(directory)?;
                std::fs::create_dir(directory)
            }
            Storage::Servers(servers) => servers.wipe(),
        }
    }
}

impl Ensemble for Service {
    fn members(&self) -> Vec<&Server> {
        self.replicas.iter().map(|replica| &**replica).collect()
    }

    fn leader(&self) -> io::Result<usize> {
        Err(io::Error::other("replicas have no leader"))
    }

    fn cut_off(&self, _member: usize) -> io::Result<()> {
        Err(io::Error::other(
            "replicas have no connection to each other; use the faults kill, stop and pause",
        ))
    }

    fn join_again(&self, _member: usize) -> io::Result<()> {
        Ok(())
    }
}
