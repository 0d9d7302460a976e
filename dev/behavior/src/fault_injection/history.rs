//! The invariants of a history of holds. All times are from one clock, because all clients are tasks of one process.

use std::fmt;

use leasehold::{Mode, Moment};

/// One hold as its holder saw it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    /// Which lock.
    pub(crate) lock: usize,
    pub(crate) mode: Mode,
    pub(crate) token: u64,
    /// When the holder acquired the lock.
    pub(crate) from: Moment,
    /// When the holder began the release, or when its lease ended, whichever was earlier.
    pub(crate) until: Moment,
}

/// A violated invariant.
#[derive(Debug)]
pub(crate) enum Violation {
    /// Two conflicting holders considered their leases valid at the same time.
    Overlap(Hold, Hold),
    /// The later one does not have the higher token.
    Order(Hold, Hold),
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, a, b) = match self {
            Self::Overlap(a, b) => ("two holders at the same time", a, b),
            Self::Order(a, b) => ("the token of the later holder is not higher", a, b),
        };
        write!(f, "{what}: {a:?}, {b:?}")
    }
}

/// The earlier holds of one lock that could conflict with a later hold.
#[derive(Default)]
struct Past {
    /// The hold that ended last, and the hold with the highest token.
    latest: Option<Hold>,
    highest: Option<Hold>,
}

impl Past {
    fn check(&self, next: &Hold, out: &mut Vec<Violation>) {
        out.extend(
            self.latest.filter(|past| past.until > next.from).map(|past| Violation::Overlap(past, *next)),
        );
        out.extend(
            self.highest.filter(|past| past.token >= next.token).map(|past| Violation::Order(past, *next)),
        );
    }

    fn add(&mut self, hold: Hold) {
        self.latest = self.latest.filter(|past| past.until >= hold.until).or(Some(hold));
        self.highest = self.highest.filter(|past| past.token >= hold.token).or(Some(hold));
    }
}

/// Returns every violation in a history. The check is exact although it compares each hold with only two earlier ones:
/// exclusion is a property of pairs, and a hold that conflicts with any earlier hold also conflicts with the one that ended
/// last or the one with the highest token.
pub(crate) fn check(mut holds: Vec<Hold>) -> Vec<Violation> {
    holds.sort_by_key(|hold| (hold.lock, hold.from));
    let mut found = Vec::new();
    for lock in holds.chunk_by(|a, b| a.lock == b.lock) {
        let (mut exclusive, mut shared) = (Past::default(), Past::default());
        for hold in lock {
            exclusive.check(hold, &mut found);
            match hold.mode {
                Mode::Shared => shared.add(*hold),
                Mode::Exclusive => {
                    shared.check(hold, &mut found);
                    exclusive.add(*hold);
                }
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hold(mode: Mode, token: u64, from: u64, until: u64) -> Hold {
        Hold { lock: 0, mode, token, from: Moment::from_nanos(from), until: Moment::from_nanos(until) }
    }

    #[test]
    fn turns_are_no_violation_and_readers_may_meet() {
        let history = vec![
            hold(Mode::Exclusive, 1, 0, 10),
            hold(Mode::Shared, 3, 11, 30),
            hold(Mode::Shared, 2, 12, 20),
            hold(Mode::Exclusive, 4, 31, 40),
        ];
        assert!(check(history).is_empty());
    }

    #[test]
    fn a_long_hold_is_seen_behind_a_short_one() {
        let history = vec![
            hold(Mode::Shared, 1, 0, 100),
            hold(Mode::Shared, 2, 1, 2),
            hold(Mode::Exclusive, 3, 50, 60),
        ];
        assert!(matches!(check(history)[..], [Violation::Overlap(..)]));
    }

    #[test]
    fn a_token_that_falls_is_seen_behind_a_later_one() {
        let history = vec![
            hold(Mode::Exclusive, 9, 0, 1),
            hold(Mode::Shared, 10, 2, 3),
            hold(Mode::Exclusive, 5, 4, 5),
        ];
        assert!(matches!(check(history)[..], [Violation::Order(..), Violation::Order(..)]));
    }

    #[test]
    fn other_locks_are_other_matters() {
        let mut history = vec![hold(Mode::Exclusive, 9, 0, 10), hold(Mode::Exclusive, 1, 5, 6)];
        history[1].lock = 1;
        assert!(check(history).is_empty());
    }
}
