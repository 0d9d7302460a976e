//! Three members, of which one leads.

use std::ffi::OsStr;
use std::io;
use std::net::Ipv4Addr;

use super::builder::Place;
use super::{Builder, Etcd, keys, run};
use crate::cluster::{self, Member};
use crate::network::{self, Network};
use crate::port::Port;
use crate::server::Server;

const NAMES: [&str; 3] = ["one", "two", "three"];

/// Three members.
pub type Cluster = cluster::Cluster<Etcd>;

impl Member for Etcd {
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
        Etcd::builder().start_cluster()
    }

    pub(super) fn start_with(kind: &Builder) -> io::Result<Self> {
        let ports = NAMES.map(|_| Port::reserve());
        let [one, two, three] = ports;
        let ports = [one?, two?, three?];
        let companions: Vec<u16> = ports.iter().map(Port::companion).collect();
        let network = kind.is_divisible().then(|| Network::before(&companions)).transpose()?;
        let host = if network.is_some() { network::ADDRESS } else { Ipv4Addr::LOCALHOST };
        let members: Vec<String> = NAMES
            .iter()
            .zip(&companions)
            .map(|(name, port)| format!("{name}=http://{host}:{port}"))
            .collect();
        let cluster = members.join(",");
        let mut nodes = Vec::new();
        for (name, port) in NAMES.into_iter().zip(ports) {
            let metrics = Port::reserve()?;
            let place = Place { name, host, cluster: &cluster };
            let server = Server::at(port, |port, folder| kind.recipe(port, &metrics, folder, &place))?;
            nodes.push(kind.node(server, metrics));
        }
        nodes.iter().try_for_each(|node| node.launch())?;
        nodes.iter().try_for_each(|node| node.await_ready())?;
        kind.guard(|words| nodes[0].ctl(words))?;
        Ok(Self { nodes: nodes.into_iter().map(|node| kind.as_root(node)).collect(), network })
    }

    /// Its URL: all members.
    pub fn url(&self) -> String {
        self.nodes[0].access.url(&self.join(|node| node.addr().to_string()))
    }

    /// What `etcdctl` prints that knows all members.
    ///
    /// # Errors
    /// Its own words if it fails.
    pub fn ctl<S: AsRef<OsStr>>(&self, words: impl IntoIterator<Item = S>) -> io::Result<String> {
        run(self.nodes[0].access.ctl(&self.join(Etcd::endpoint))?, words)
    }

    /// The keys that begin with this, in order.
    ///
    /// # Errors
    /// As [`ctl`](Self::ctl).
    pub fn keys(&self, prefix: &str) -> io::Result<Vec<String>> {
        keys(&self.ctl(["get", "--prefix", "--keys-only", prefix])?)
    }

    fn join(&self, part: impl Fn(&Etcd) -> String) -> String {
        self.nodes.iter().map(part).collect::<Vec<_>>().join(",")
    }
}
