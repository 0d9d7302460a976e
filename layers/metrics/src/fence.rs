//! Counts the refusals of fences, which belong to the process and not to a client.

use std::sync::{LazyLock, Mutex, MutexGuard};

use leasehold_core::observe::on_fence_refusal;
use leasehold_core::sync::Unpoisoned;
use metrics::{Counter, counter};

use crate::groups::{GROUPS_MAX, Groups};
use crate::names::FENCE_REJECTED;

/// The groups of all clients, in the order in which they were first seen.
static GROUPS: LazyLock<Mutex<Groups>> = LazyLock::new(|| {
    on_fence_refusal(|name| refusals(groups().label(name)).increment(1));
    Mutex::default()
});

fn groups() -> MutexGuard<'static, Groups> {
    GROUPS.lock().unpoisoned()
}

fn refusals(group: &str) -> Counter {
    counter!(FENCE_REJECTED, "group" => group.to_owned())
}

pub(crate) fn count_refusals(added: &Groups) {
    let mut groups = groups();
    for pattern in &added.patterns {
        if groups.patterns.len() < GROUPS_MAX && !groups.patterns.contains(pattern) {
            groups.patterns.push(pattern.clone());
        }
    }
    for group in added.labels() {
        refusals(group).increment(0);
    }
}
