//! Hierarchical locks for code without async.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core as core;
use leasehold_core::{Lease, Result};

use super::{Background, Client, Guard, acquire, name, run_within, terms};

/// A tree of locks under a declared root; see [`leasehold::Hierarchy`](core::Hierarchy).
#[derive(Clone, Debug)]
pub struct Hierarchy {
    hierarchy: core::Hierarchy,
    runtime: Arc<Background>,
}

/// The lock on one name of a [`Hierarchy`] and everything below it; see [`leasehold::Node`](core::Node).
#[derive(Clone, Debug)]
pub struct Node {
    lock: core::Node,
    runtime: Arc<Background>,
}

impl Client {
    /// Declares the root of a tree of locks; see [`leasehold::Client::hierarchy`](core::Client::hierarchy).
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn hierarchy(&self, root: &str) -> Result<Hierarchy> {
        Ok(Hierarchy { hierarchy: self.client.hierarchy(root)?, runtime: Arc::clone(&self.runtime) })
    }
}

impl Hierarchy {
    /// The node with this full name; see [`leasehold::Hierarchy::node`](core::Hierarchy::node).
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn node(&self, name: &str) -> Result<Node> {
        Ok(Node { lock: self.hierarchy.node(name)?, runtime: Arc::clone(&self.runtime) })
    }
}

impl Node {
    terms!();
    name!();
    acquire!(Guard: lock / try_lock / lock_within());
    run_within!(run_within / lock_within, |guard| &guard => &Lease);

    /// Acquires the node, runs `work` and releases the node; see [`Mutex::run`](super::Mutex::run).
    ///
    /// # Errors
    /// As [`Mutex::run`](super::Mutex::run).
    pub fn run<T>(&self, work: impl FnOnce(&Lease) -> T) -> Result<T> {
        self.lock()?.run(work)
    }
}
