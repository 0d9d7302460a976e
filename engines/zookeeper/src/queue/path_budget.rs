//! Limits the total length of the paths of one session's nodes.
//!
//! ZooKeeper ends a session with one transaction that lists all of those paths. It writes that transaction whatever its
//! size, but cannot read back one that is too long: followers drop out, and no server can restart (ZOOKEEPER-4306).

use std::collections::{HashMap, HashSet};

use leasehold_core::{ClaimId, Error, ErrorKind};

/// The most bytes that the paths of one session's nodes may take. This is below the largest transaction that a server
/// can read: `jute.maxbuffer` plus `jute.maxbuffer.extrasize`, by default 2,097,150 bytes.
const BYTES_MAX: usize = 2_000_000;
/// The bytes that a path needs in addition to its prefix: the sequence number with its sign, and a length field.
const BYTES_OVERHEAD: usize = 11 + 4;

/// A reservation for each node that a session has, or may have because a request's outcome is unknown.
#[derive(Debug, Default)]
pub(crate) struct PathBudget {
    nodes: HashMap<ClaimId, Reservation>,
    bytes: usize,
    /// How many sweeps have started. A sweep lists the session's nodes, and frees the reservations that have none.
    sweeps: u64,
}

#[derive(Debug)]
struct Reservation {
    bytes: usize,
    /// The value of [`PathBudget::sweeps`] when this reservation was made.
    sweeps: u64,
}

impl PathBudget {
    /// Reserves room for a claim's node, or renews its reservation. Returns `false` if there is no room.
    pub(crate) fn reserve(&mut self, id: ClaimId, prefix: &str) -> bool {
        self.free(id);
        let bytes = prefix.len() + BYTES_OVERHEAD;
        let fits = self.bytes + bytes <= BYTES_MAX;
        if fits {
            self.bytes += bytes;
            self.nodes.insert(id, Reservation { bytes, sweeps: self.sweeps });
        }
        fits
    }

    /// Frees the reservation of a claim that is known to have no node.
    pub(crate) fn free(&mut self, id: ClaimId) {
        self.bytes -= self.nodes.remove(&id).map_or(0, |reservation| reservation.bytes);
    }

    /// Starts a sweep and returns its number.
    pub(crate) fn start_sweep(&mut self) -> u64 {
        self.sweeps += 1;
        self.sweeps
    }

    /// Frees each reservation that was made before `sweep` started and has no node in `listed`. An unanswered create or
    /// delete can leave such a reservation behind.
    pub(crate) fn finish_sweep(&mut self, sweep: u64, listed: &HashSet<ClaimId>) {
        self.nodes.retain(|id, reservation| reservation.sweeps >= sweep || listed.contains(id));
        self.bytes = self.nodes.values().map(|reservation| reservation.bytes).sum();
    }
}

/// The error for a claim whose node would exceed the session's [`PathBudget`]. No request has been sent.
pub(crate) fn session_full() -> Error {
    let message = format!(
        "this client holds or waits for too many locks: their paths would exceed {BYTES_MAX} bytes, and ZooKeeper could \
         not end the session (`jute.maxbuffer`); release some, shorten the names or the chroot, or use several clients"
    );
    Error::new(ErrorKind::Refused, "lock", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_frees_only_older_reservations_without_a_node() {
        let (mut budget, third) = (PathBudget::default(), "x".repeat(BYTES_MAX / 3 - BYTES_OVERHEAD));
        let [listed, missing, in_flight, next, last] = [1, 2, 3, 4, 5].map(ClaimId);
        assert!(budget.reserve(listed, &third) && budget.reserve(missing, &third));
        let sweep = budget.start_sweep();
        assert!(budget.reserve(in_flight, &third) && budget.reserve(in_flight, &third));
        assert!(!budget.reserve(next, &third));
        budget.finish_sweep(sweep, &HashSet::from([listed]));
        assert!(budget.reserve(next, &third) && !budget.reserve(last, &third));
    }
}
