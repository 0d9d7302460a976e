//! Fault injection into servers without replicas, where every fault is an outage.

use std::io;
use std::net::SocketAddr;

use leasehold_testkit::Server;
use leasehold_testkit::proxy::{Proxy, Way};

use super::ensemble::Ensemble;
use super::running::Servers;

/// Servers that clients reach through a proxy.
pub(super) struct Unreplicated<S> {
    servers: S,
    members: fn(&S) -> Vec<&Server>,
    proxy: Proxy,
    url: String,
}

impl<S> Unreplicated<S> {
    /// Clients connect to the first of the `members`, which counts as the leader. `url` gets the proxy's address.
    pub(super) fn new(
        servers: S,
        members: fn(&S) -> Vec<&Server>,
        url: fn(&S, SocketAddr) -> io::Result<String>,
    ) -> io::Result<Self> {
        let proxy = Proxy::before(members(&servers)[0].addr(), 1)?;
        Ok(Self { url: url(&servers, proxy.addr())?, servers, members, proxy })
    }
}

impl<S: Servers> Servers for Unreplicated<S> {
    fn url(&self) -> String {
        self.url.clone()
    }
}

impl<S: Servers> Ensemble for Unreplicated<S> {
    fn members(&self) -> Vec<&Server> {
        (self.members)(&self.servers)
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
