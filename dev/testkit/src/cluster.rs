//! Some servers of one kind, of which one leads.

use std::io;
use std::ops::Deref;

use crate::network::Network;
use crate::server::Server;
use crate::wait::until;

/// A server that may lead others.
pub trait Member: Deref<Target = Server> {
    /// Whether it holds itself for the leader.
    ///
    /// # Errors
    /// If it does not answer.
    fn is_leader(&self) -> io::Result<bool>;
}

/// Three servers. One that is not heard of for a second is replaced as the leader.
#[derive(Debug)]
pub struct Cluster<M> {
    pub(crate) nodes: Vec<M>,
    pub(crate) network: Option<Network>,
}

impl<M: Member> Cluster<M> {
    /// The members, whatever their roles.
    pub fn nodes(&self) -> &[M] {
        &self.nodes
    }

    /// The leader, once a majority that runs has one.
    ///
    /// # Errors
    /// If that does not come to be.
    pub fn leader(&self) -> io::Result<&M> {
        self.leader_but(|_| false)
    }

    /// The leader that has taken the place of this one.
    ///
    /// # Errors
    /// If that does not come to be.
    pub fn leader_after(&self, old: &M) -> io::Result<&M> {
        self.leader_but(|node| node.port() == old.port())
    }

    fn leader_but(&self, not: impl Fn(&M) -> bool) -> io::Result<&M> {
        until("the cluster had a leader", || {
            let mut running = self.nodes.iter().filter(|node| node.pid().is_some() && !not(node));
            let leader = running.find(|node| node.is_leader().unwrap_or(false));
            leader.ok_or_else(|| io::Error::other("nobody says that it leads"))
        })
    }

    /// Two that do not lead.
    ///
    /// # Errors
    /// As [`leader`](Self::leader).
    pub fn followers(&self) -> io::Result<Vec<&M>> {
        let leader = self.leader()?.port();
        Ok(self.nodes.iter().filter(|node| node.port() != leader).collect())
    }

    /// Takes a member of a cluster that was started `divisible` away from the others: what they send each other vanishes,
    /// though all seem to be up. Clients reach it as before.
    ///
    /// # Errors
    /// If the cluster is not divisible, or the member does not run.
    pub fn cut_off(&self, node: &M) -> io::Result<()> {
        let undivided = || io::Error::other("only a cluster that was started `divisible` can be divided");
        self.network.as_ref().ok_or_else(undivided)?.cut_off(&self.nodes, node)
    }

    /// Brings everybody together again.
    pub fn heal(&self) {
        if let Some(network) = &self.network {
            network.heal();
        }
    }
}
