//! Decides from a store's queue whether a claim holds the lock, and if not, which contenders it must watch.

use crate::claim::{Claim, ClaimId};
use crate::engine::Refusal;
use crate::kit::ordered::store::{Contender, Key, Queue, is_permit};
use crate::ledger::QUEUE_CLAIMS_MAX;
use crate::token::Token;

/// The most contenders that one waiter watches. It notices the removal of any others at its next refresh.
const WATCHED_MAX: usize = 64;

/// The most blockers whose existence is checked when a try removes its contender from the queue. On etcd, each blocker needs
/// two conditions, and all conditions must fit in one transaction.
const CHECKED_MAX: usize = 60;

/// Whether a claim holds the lock, waits, is refused or is missing, according to a snapshot of its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Position {
    Held(Token),
    Queued { ahead: u32, blockers: Blockers },
    Refused(Refusal),
    Absent,
}

/// The events that a waiter watches for. It cannot be granted before one of them occurs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Blockers {
    /// The removal of any of these contenders.
    Gone(Vec<Key>),
    /// The events for a semaphore permit that is queued behind another waiter.
    Moved {
        /// The waiter just ahead, which is watched for both its removal and its grant.
        predecessor: Key,
        /// The contender whose release makes room for this claim, if permits are released in grant order. By watching it,
        /// the claim can be granted without waiting for its predecessor to announce its own grant. `None` if the store has
        /// not yet given this claim a token.
        expected: Option<Key>,
    },
}

/// A claim is held if it fits the capacity together with all contenders ahead of it, and has a token.
pub(super) fn position(queue: &Queue, id: ClaimId) -> Position {
    let Some(at) = queue.contenders.iter().position(|c| c.id == Some(id)) else { return Position::Absent };
    let (ahead, own) = (&queue.contenders[..at], &queue.contenders[at]);
    if let Some(why) = other_capacity(ahead, own.capacity).or_else(|| queue_full(ahead)) {
        return Position::Refused(why);
    }
    match (blockers(ahead, own), own.token) {
        (None, Some(token)) => Position::Held(token),
        // The claim fits, but the store has not yet admitted it.
        (None, None) => {
            Position::Queued { ahead: at as u32, blockers: Blockers::Gone(vec![own.key.clone()]) }
        }
        (Some(blockers), _) => Position::Queued { ahead: at as u32, blockers },
    }
}

/// Why a try would be refused at the end of this queue. `None` if it fits, or if its contender is in the queue already.
pub(super) fn refusal(queue: &Queue, claim: &Claim) -> Option<Refusal> {
    let ahead = &queue.contenders[..];
    if ahead.iter().any(|c| c.id == Some(claim.id)) {
        return None;
    }
    let is_busy = weight_of(ahead) + u64::from(claim.weight) > u64::from(claim.capacity);
    other_capacity(ahead, claim.capacity).or(is_busy.then_some(Refusal::Busy)).or_else(|| queue_full(ahead))
}

/// Returns contenders whose presence keeps the claim `id` waiting: a single one if that suffices, or else up to
/// `CHECKED_MAX`. They are taken from the head of the queue, because the waiters just ahead of a claim that has timed out
/// are often about to time out and leave too.
pub(super) fn withdrawal_blockers(queue: &Queue, id: ClaimId) -> Vec<Key> {
    let Some(at) = queue.contenders.iter().position(|c| c.id == Some(id)) else { return Vec::new() };
    let (ahead, own) = (&queue.contenders[..at], &queue.contenders[at]);
    let room = u64::from(own.capacity.saturating_sub(own.weight));
    if let Some(alone) = ahead.iter().find(|c| u64::from(c.weight) > room) {
        return vec![alone.key.clone()];
    }
    let mut taken = 0;
    let last = ahead.iter().position(|contender| {
        taken += u64::from(contender.weight);
        taken > room
    });
    ahead[..last.map_or(0, |last| last + 1)].iter().take(CHECKED_MAX).map(|c| c.key.clone()).collect()
}

/// Refuses a `capacity` that differs from that of the queue's first claim. Later claims are not compared, because any
/// that differ from the first are about to be removed.
fn other_capacity(ahead: &[Contender], capacity: u32) -> Option<Refusal> {
    let current = ahead.iter().find(|c| c.id.is_some())?.capacity;
    (current != capacity).then_some(Refusal::Capacity { current })
}

fn queue_full(ahead: &[Contender]) -> Option<Refusal> {
    (ahead.len() >= QUEUE_CLAIMS_MAX).then_some(Refusal::QueueFull { max: QUEUE_CLAIMS_MAX as u32 })
}

fn weight_of(contenders: &[Contender]) -> u64 {
    contenders.iter().map(|contender| u64::from(contender.weight)).sum()
}

/// The fewest contenders that `own` must watch. `None` if `own` fits the capacity.
///
/// Add up the weights from `own` towards the head of the queue. The first contender at which the sum exceeds the capacity is
/// the blocker. If the blocker and `own` would fit together, the removal of any contender between them can make room too.
/// Only a semaphore's first waiter watches all of those contenders, because otherwise a release would wake as many waiters
/// as there are permits. A later waiter watches its predecessor, which announces when it is granted.
fn blockers(ahead: &[Contender], own: &Contender) -> Option<Blockers> {
    let (capacity, weight) = (u64::from(own.capacity), u64::from(own.weight));
    let mut taken = weight;
    let first = ahead.iter().rposition(|contender| {
        taken += u64::from(contender.weight);
        taken > capacity
    })?;
    let last = ahead.last()?;
    if first + 1 < ahead.len() && is_permit(last.weight, last.capacity) && weight_of(ahead) > capacity {
        let expected = own.token.map(|_| ahead[first].key.clone());
        return Some(Blockers::Moved { predecessor: last.key.clone(), expected });
    }
    let alone = weight + u64::from(ahead[first].weight) > capacity;
    let watched = if alone { 1 } else { WATCHED_MAX };
    Some(Blockers::Gone(ahead[first..].iter().take(watched).map(|c| c.key.clone()).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::claim::{CAPACITY_MAX, Meta};

    fn queue(capacity: u32, weights: &[u32]) -> Queue {
        let contender = |(at, weight): (usize, &u32)| Contender {
            key: format!("k{at}").into(),
            id: Some(ClaimId(at as u128)),
            capacity,
            weight: *weight,
            token: Token::new(100 + at as u64),
            ttl: None,
            since: None,
            revoked: false,
            meta: Meta::default(),
        };
        Queue { contenders: weights.iter().enumerate().map(contender).collect(), stamp: 1 }
    }

    fn watched(queue: &Queue, id: u128) -> Vec<String> {
        match position(queue, ClaimId(id)) {
            Position::Queued { blockers: Blockers::Gone(keys), .. } => {
                keys.iter().map(|k| k.to_string()).collect()
            }
            Position::Queued { blockers: Blockers::Moved { predecessor, expected }, .. } => {
                expected.iter().map(|key| key.to_string()).chain([format!("{predecessor} moves")]).collect()
            }
            other => panic!("it must wait: {other:?}"),
        }
    }

    #[test]
    fn a_mutex_waiter_watches_only_its_predecessor() {
        let queue = queue(1, &[1, 1, 1, 1]);
        assert_eq!(position(&queue, ClaimId(0)), Position::Held(Token::new(100).unwrap()));
        assert_eq!(watched(&queue, 1), ["k0"]);
        assert_eq!(watched(&queue, 3), ["k2"]);
        assert_eq!(position(&queue, ClaimId(9)), Position::Absent);
    }

    #[test]
    fn a_reader_watches_the_last_writer_and_a_writer_the_one_just_ahead() {
        let all = CAPACITY_MAX;
        let queue = queue(all, &[1, 1, all, 1, 1, all]);
        assert!(matches!(position(&queue, ClaimId(1)), Position::Held(_)));
        assert_eq!(watched(&queue, 2), ["k1"]);
        assert_eq!(watched(&queue, 4), ["k2"]);
        assert_eq!(watched(&queue, 5), ["k4"]);
    }

    #[test]
    fn the_first_semaphore_waiter_watches_the_holders() {
        assert_eq!(watched(&queue(3, &[1, 1, 1, 1]), 3), ["k0", "k1", "k2"]);
        // Two of the three holders must leave, which includes at least one of these two.
        assert_eq!(watched(&queue(3, &[1, 1, 1, 2]), 3), ["k1", "k2"]);
    }

    #[test]
    fn later_semaphore_waiters_watch_their_predecessor_and_the_expected_release() {
        let mut queue = queue(3, &[1, 1, 1, 1, 2, 2, 3, 1, 1]);
        assert!(matches!(position(&queue, ClaimId(2)), Position::Held(_)));
        assert_eq!(watched(&queue, 4), ["k2", "k3 moves"]);
        // A waiter that cannot hold at the same time as its predecessor watches only for the predecessor's removal, not its
        // grant.
        assert_eq!([5, 6, 7].map(|id| watched(&queue, id)), [["k4"], ["k5"], ["k6"]]);
        assert_eq!(watched(&queue, 8), ["k6", "k7 moves"]);
        queue.contenders[8].token = None;
        assert_eq!(watched(&queue, 8), ["k7 moves"], "the store admits it");
    }

    #[test]
    fn a_withdrawal_depends_on_the_holders_and_not_on_other_waiters() {
        let last = |capacity, weights: &[u32]| {
            withdrawal_blockers(&queue(capacity, weights), ClaimId(weights.len() as u128 - 1)).join(" ")
        };
        assert_eq!(last(1, &[1, 1, 1]), "k0");
        assert_eq!(last(3, &[1, 1, 1, 1, 1]), "k0 k1 k2");
        assert_eq!(last(3, &[1, 1, 1, 2]), "k0 k1");
        assert_eq!(last(CAPACITY_MAX, &[1, 1, CAPACITY_MAX, 1, 1]), "k2", "only the writer blocks a reader");
        assert_eq!(last(3, &[1, 1, 1]), "", "it fits");
        assert_eq!(last(100, &[1; 101]).split(' ').count(), CHECKED_MAX);
    }

    #[test]
    fn a_foreign_contender_is_exclusive_and_sets_no_capacity() {
        let mut queue = queue(4, &[4, 1]);
        queue.contenders[0].id = None;
        queue.contenders[0].capacity = 1;
        queue.contenders[0].weight = u32::MAX;
        assert_eq!(watched(&queue, 1), ["k0"]);
    }

    #[test]
    fn another_capacity_ahead_is_refused_and_behind_is_not() {
        let mut queue = queue(2, &[1, 1]);
        queue.contenders[1].capacity = 5;
        assert!(matches!(position(&queue, ClaimId(0)), Position::Held(_)));
        assert_eq!(position(&queue, ClaimId(1)), Position::Refused(Refusal::Capacity { current: 2 }));
    }

    #[test]
    fn a_refused_claim_does_not_set_the_capacity() {
        let mut queue = queue(3, &[1, 1, 1]);
        queue.contenders[1].capacity = 5;
        assert!(matches!(position(&queue, ClaimId(2)), Position::Held(_)));
    }

    #[test]
    fn a_claim_without_a_token_waits() {
        let mut queue = queue(1, &[1, 1]);
        queue.contenders[0].token = None;
        assert_eq!(watched(&queue, 0), ["k0"]);
    }
}
