//! Three servers, of which one leads.

use std::io;
use std::net::Ipv4Addr;

use super::{Builder, Consul};
use crate::cluster::{self, Member};
use crate::network::{self, Network};
use crate::port::Port;
use crate::server::Server;

/// Three servers. To one that is cut off the others still gossip, so they know that it is up.
pub type Cluster = cluster::Cluster<Consul>;

impl Member for Consul {
    fn is_leader(&self) -> io::Result<bool> {
        self.is_leader()
    }
}

impl Cluster {
    /// Starts all, and returns when all take requests.
    ///
    /// # Errors
    /// If one does not come up.
    pub fn start() -> io::Result<Self> {
        Consul::builder().start_cluster()
    }

    pub(super) fn start_with(kind: &Builder) -> io::Result<Self> {
        let gossip = [Port::reserve()?, Port::reserve()?, Port::reserve()?];
        let ports = [Port::reserve()?, Port::reserve()?, Port::reserve()?];
        let companions: Vec<u16> = ports.iter().map(Port::companion).collect();
        let network = kind.is_divisible().then(|| Network::before(&companions)).transpose()?;
        let host = if network.is_some() { network::ADDRESS } else { Ipv4Addr::LOCALHOST };
        let mut flags: Vec<String> =
            ["-server", "-bootstrap-expect", "3", "-data-dir", "data"].map(str::to_owned).into();
        for port in &gossip {
            flags.extend(["-retry-join".to_owned(), format!("{host}:{}", port.number())]);
        }
        flags.extend(
            ["-retry-interval", "1s", "-hcl", "performance { raft_multiplier = 1 }"].map(str::to_owned),
        );
        let mut nodes = Vec::new();
        for (port, gossip) in ports.into_iter().zip(gossip) {
            let server = Server::at(port, |port, folder| kind.recipe(port, &gossip, folder, flags.clone()))?;
            nodes.push(kind.consul(server, gossip));
        }
        nodes.iter().try_for_each(|node| node.launch())?;
        nodes.iter().try_for_each(|node| node.await_ready())?;
        Ok(Self { nodes, network })
    }

    /// Its URL: all servers.
    pub fn url(&self) -> String {
        let rest = self.nodes[1..].iter().map(|node| format!(",{}", node.addr()));
        self.nodes[0].url() + &rest.collect::<String>()
    }
}
