//! A member of the quorum.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leasehold_core::Engine;
use leasehold_core::kit::forward::Removals;
use smallvec::SmallVec;

/// One value for each node.
pub(crate) type PerNode<T> = SmallVec<[T; 5]>;

/// An engine with one vote.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) label: String,
    pub(crate) engine: Arc<dyn Engine>,
    /// Whether the last request to this node failed or timed out. An acquisition or release with enough other replies
    /// does not wait for such a node, but still needs a majority of all nodes.
    suspect: AtomicBool,
    /// The leaves that this node has not confirmed, and the evictions of its late joins.
    pub(crate) removals: Removals,
}

impl Node {
    pub(crate) fn new(label: String, engine: Arc<dyn Engine>) -> Self {
        Self { label, engine, suspect: AtomicBool::new(false), removals: Removals::default() }
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.suspect.load(Ordering::Relaxed)
    }

    pub(crate) fn set_responsive(&self, responsive: bool) {
        // Read first, because an unconditional store would invalidate the cache line on other cores.
        if self.is_suspect() == responsive {
            self.suspect.store(!responsive, Ordering::Relaxed);
        }
    }
}

/// Merges equal items, such as warnings, that several nodes report. Returns each distinct item with the comma-separated
/// labels of the nodes that reported it.
pub(crate) fn merge_alike<'a, T: PartialEq>(items: impl Iterator<Item = (&'a str, T)>) -> Vec<(String, T)> {
    let mut merged: Vec<(String, T)> = Vec::new();
    for (label, item) in items {
        match merged.iter_mut().find(|(_, other)| *other == item) {
            Some((labels, _)) => labels.extend([", ", label]),
            None => merged.push((label.to_owned(), item)),
        }
    }
    merged
}
