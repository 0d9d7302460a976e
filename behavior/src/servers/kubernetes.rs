//! The Kubernetes API server, for the suite and for fault injection.

use std::io;

use leasehold_testkit::Server;
use leasehold_testkit::kubernetes::Kubernetes;
use leasehold_testkit::proxy::{Proxy, Way};

use super::ensemble::Ensemble;
use super::running::Servers;

impl Servers for Kubernetes {
    /// Under chaos, a test holds 46 locks with a TTL of 5 s. Their renewals alone exceed the default rate.
    fn url(&self) -> String {
        format!("{}&rate=100", self.url())
    }
}

/// An API server and its etcd, behind a proxy. Nothing is replicated, so every fault is an outage.
pub(super) struct ControlPlane {
    cluster: Kubernetes,
    proxy: Proxy,
    url: String,
}

impl ControlPlane {
    pub(super) fn start() -> io::Result<Self> {
        let cluster = Kubernetes::builder().durable().start()?;
        let proxy = Proxy::before(cluster.addr(), 1)?;
        Ok(Self { url: cluster.url_via(proxy.addr())?, cluster, proxy })
    }
}

impl Servers for ControlPlane {
    fn url(&self) -> String {
        self.url.clone()
    }
}

impl Ensemble for ControlPlane {
    fn members(&self) -> Vec<&Server> {
        vec![&self.cluster, self.cluster.etcd()]
    }

    /// The API server counts as the leader.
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
