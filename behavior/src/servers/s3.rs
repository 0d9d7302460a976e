//! MinIO, for the suite and for fault injection.

use std::io;

use leasehold_testkit::Server;
use leasehold_testkit::proxy::{Proxy, Way};
use leasehold_testkit::s3::{Kind, S3};

use super::ensemble::Ensemble;
use super::running::Servers;

/// Shortens the handoffs between processes.
const POLL: &str = "poll=50ms";

impl Servers for S3 {
    fn url(&self) -> String {
        format!("{}&{POLL}", self.engine_url())
    }
}

/// One MinIO behind a proxy. Nothing is replicated, so every fault is an outage.
pub(super) struct ObjectStore {
    store: S3,
    proxy: Proxy,
}

impl ObjectStore {
    pub(super) fn start() -> io::Result<Self> {
        let store = S3::start_kind(Kind::Minio)?;
        Ok(Self { proxy: Proxy::before(store.addr(), 1)?, store })
    }
}

impl Servers for ObjectStore {
    fn url(&self) -> String {
        format!("{}&{POLL}", self.store.engine_url_at(self.proxy.addr()))
    }
}

impl Ensemble for ObjectStore {
    fn members(&self) -> Vec<&Server> {
        vec![&self.store]
    }

    fn leader(&self) -> io::Result<usize> {
        Ok(0)
    }

    /// Loses the replies to the clients, so that their writes have unknown outcomes.
    fn cut_off(&self, _member: usize) -> io::Result<()> {
        self.proxy.drop_way(Way::ToClient);
        Ok(())
    }

    fn join_again(&self, _member: usize) -> io::Result<()> {
        self.proxy.heal()
    }
}
