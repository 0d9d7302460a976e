//! One node: an engine that keeps a vote.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use leasehold_core::{Engine, Leave, Moment};

/// A node.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) label: String,
    pub(crate) engine: Arc<dyn Engine>,
    /// It did not answer last time, so nobody waits for it longer than for the others.
    suspect: AtomicBool,
    /// What it has not confirmed to have been left, and when that is dead. While there is any, somebody repeats it.
    pub(crate) unconfirmed: Mutex<Vec<(Leave, Moment)>>,
}

impl Node {
    pub(crate) fn new(label: String, engine: Arc<dyn Engine>) -> Self {
        Self { label, engine, suspect: AtomicBool::new(false), unconfirmed: Mutex::default() }
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.suspect.load(Ordering::Relaxed)
    }

    pub(crate) fn answers(&self, well: bool) {
        // Most of the time nothing changes, and a store would take the line from the other processors.
        if self.is_suspect() == well {
            self.suspect.store(!well, Ordering::Relaxed);
        }
    }
}

/// Merges equal items of several nodes, which are mostly set up alike. Returns each with the list of its nodes' labels.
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
