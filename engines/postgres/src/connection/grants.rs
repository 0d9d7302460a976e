//! Checks the notification of a grant against the claim's durable position in its queue.
//!
//! Other transactions can see a join before it is flushed, so a release can grant the lock to a claim that a crash then
//! loses. When the client repeats the join, the claim gets a new position, perhaps behind another holder. So a grant is
//! trusted only if the server has acknowledged, in a reply, the position that was granted. A position is identified by its
//! token. A notification that arrives before the acknowledgement is kept until then.

use hashbrown::HashMap;
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::{ClaimId, Moment, Token};

/// The number of entries at which outdated ones are first removed.
const SWEEP_MIN: usize = 64;

#[derive(Default)]
pub(crate) struct Grants {
    claims: HashMap<ClaimId, Entry>,
    sweep_at: usize,
}

struct Entry {
    token: Token,
    /// Whether the token comes from a reply, and not only from a notification.
    is_acknowledged: bool,
    at: Moment,
}

impl Grants {
    /// Records a notification, and returns whether it may be trusted.
    pub(crate) fn notified(&mut self, id: ClaimId, token: Token, now: Moment) -> bool {
        let is_known =
            self.claims.get(&id).is_some_and(|entry| entry.is_acknowledged && entry.token == token);
        if !is_known {
            self.insert(id, Entry { token, is_acknowledged: false, at: now });
        }
        is_known
    }

    /// Records the position in the reply to a request that was sent at the time `sent`. Returns whether a grant of that
    /// position was notified while the request was in flight.
    pub(crate) fn acknowledged(&mut self, id: ClaimId, token: Token, (sent, now): (Moment, Moment)) -> bool {
        let earlier = self.insert(id, Entry { token, is_acknowledged: true, at: now });
        earlier.is_some_and(|entry| !entry.is_acknowledged && entry.token == token && entry.at >= sent)
    }

    fn insert(&mut self, id: ClaimId, entry: Entry) -> Option<Entry> {
        if self.claims.len() >= self.sweep_at.max(SWEEP_MIN) {
            self.claims.retain(|_, old| entry.at < old.at + WAITING_TTL_MAX);
            self.sweep_at = 2 * self.claims.len();
        }
        self.claims.insert(id, entry)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const ID: ClaimId = ClaimId(1);

    fn at(millis: u64) -> Moment {
        Moment::BOOT + Duration::from_millis(millis)
    }

    fn token(number: u64) -> Token {
        Token::new(number).unwrap()
    }

    #[test]
    fn a_grant_counts_once_its_position_is_acknowledged() {
        let mut grants = Grants::default();
        assert!(!grants.notified(ID, token(7), at(1)));
        assert!(grants.acknowledged(ID, token(7), (at(0), at(2))));
        assert!(grants.notified(ID, token(7), at(3)));
    }

    #[test]
    fn a_repeated_join_ignores_the_grant_of_a_lost_one() {
        for (position, sent) in [(8, 0), (7, 2)] {
            let mut grants = Grants::default();
            grants.notified(ID, token(7), at(1));
            assert!(!grants.acknowledged(ID, token(position), (at(sent), at(3))));
        }
        let mut grants = Grants::default();
        grants.acknowledged(ID, token(8), (at(0), at(1)));
        assert!(!grants.notified(ID, token(7), at(2)));
    }

    #[test]
    fn old_entries_are_removed() {
        let mut grants = Grants::default();
        for nth in 0..10_000 {
            grants.notified(ClaimId(nth.into()), token(1), at(nth * 10));
        }
        assert!(grants.claims.len() <= 1000, "{}", grants.claims.len());
    }
}
