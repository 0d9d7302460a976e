//! Local handoff: when a holder and its successor use the same engine instance, the engine grants the lock to the successor
//! without waiting for the server. The server learns of the handoff when it receives the release.
//!
//! This is safe because claims ahead of a given claim can leave the queue but never join it. When the head of the queue
//! leaves, its successor is the new head, whether or not the server knows that yet. The server's last reply to the successor
//! promised to keep that claim for its TTL, so the server admits no other claim during that time. The token belongs to the
//! queue position, so the engine knows the successor's token in advance.
//!
//! An engine may use this only where every waiter requests the whole lock, tokens are assigned at `join`, and no
//! other program can acquire the lock while a claim waits.
//!
//! Positions are stored by claim id, so an id must not be reused after its claim has ended. A `Client` never reuses one. A
//! program that forwards the claims of other processes cannot prevent reuse, so it must call [`disable_local_handoff`].

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hashbrown::HashMap;

use crate::claim::{ClaimId, WAITING_TTL_MAX};
use crate::clock::Moment;
use crate::token::Token;

/// How long an entry is kept, at least, after its last update. This is the longest TTL that a waiter can have.
const MEMORY: Duration = WAITING_TTL_MAX;
/// The number of entries at which outdated ones are first removed.
const LOOK_AT: usize = 64;
/// For this long after a grant, a reply that does not show the new holder at the head of the queue is assumed to predate the
/// grant. The new holder cannot expire within this time, because a client accepts a grant only with at least half of its TTL
/// left, and the shortest TTL is 100 ms.
const STALE_REPLY: Duration = Duration::from_millis(50);

static DISABLED: AtomicBool = AtomicBool::new(false);

/// Permanently turns off local handoff in every engine of this process, including engines that are opened later. Call it
/// before forwarding the first claim: a late or repeated `join` can queue the id of an ended claim again, and a local
/// handoff could then grant its lock twice.
///
/// The switch covers the whole process because the caller cannot always reach the engine: a route may open it later, or it
/// may be behind a layer that forwards only requests. Clients in the same process keep working, with one more round trip for
/// each handoff.
pub fn disable_local_handoff() {
    DISABLED.store(true, Ordering::SeqCst);
}

/// Whether this process forwards claims, which it declares with [`disable_local_handoff`]. If it does, a claim that it
/// watches may have joined through another process. An engine that notifies only one client of a grant should then redirect
/// the claim's notification to itself.
pub fn is_forwarding() -> bool {
    DISABLED.load(Ordering::SeqCst)
}

/// While this is false, no entry is added and no successor is chosen. A claim that was already handed the lock keeps it.
fn is_enabled() -> bool {
    !is_forwarding()
}

/// A waiting claim's position in its queue, as the server reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueuePosition {
    /// The claim's predecessor: the claim directly ahead of it.
    pub before: ClaimId,
    /// Whether the predecessor is first in the queue.
    pub first: bool,
    /// The token that the waiting claim will have when it is granted the lock.
    pub token: Token,
}

/// What one engine instance knows about its waiting claims, their predecessors, and the holders that were granted the lock
/// after waiting.
#[derive(Debug, Default)]
pub struct Handoff(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    claims: HashMap<ClaimId, Entry>,
    look_at: usize,
}

#[derive(Debug)]
struct Entry {
    /// This claim's successor, and the successor's token.
    next: Option<(ClaimId, Token)>,
    /// Whether this claim is first in the queue. Only then does its release hand the lock to `next`.
    first: bool,
    /// The token with which this claim was granted the lock, by a local handoff or by a notification.
    held: Option<Token>,
    /// Until this time, `first` stays true even if a successor's reply contradicts it, because that reply may predate the
    /// grant.
    grant_is_new_until: Moment,
    until: Moment,
}

impl Entries {
    fn of(&mut self, id: ClaimId, now: Moment) -> &mut Entry {
        if self.claims.len() >= self.look_at.max(LOOK_AT) {
            self.claims.retain(|_, entry| now < entry.until);
            self.look_at = 2 * self.claims.len();
        }
        let until = now + MEMORY;
        let entry = self.claims.entry(id).or_insert(Entry {
            next: None,
            first: false,
            held: None,
            grant_is_new_until: now,
            until,
        });
        entry.until = until;
        entry
    }

    fn grant(&mut self, id: ClaimId, token: Token, now: Moment) {
        let entry = self.of(id, now);
        entry.first = true;
        entry.held = Some(token);
        entry.grant_is_new_until = now + STALE_REPLY;
    }
}

impl Handoff {
    fn lock(&self) -> MutexGuard<'_, Entries> {
        // Poisoning is harmless: no code under this mutex can panic partway through an update.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a reply in which the claim `id` is still waiting, at the position `behind` if that is known.
    ///
    /// If the claim has already been granted the lock, the claims that were ahead of it are gone and the reply is out of
    /// date: the server has not seen the release yet, or has lost it in a crash. The claim then still holds, and this
    /// returns its token. The exception is a position with a different token, which cancels the recorded grant.
    pub fn waits(&self, id: ClaimId, behind: Option<QueuePosition>, now: Moment) -> Option<Token> {
        let mut entries = self.lock();
        if let Some(QueuePosition { before, first, token }) = behind.filter(|_| is_enabled()) {
            let entry = entries.of(before, now);
            entry.next = Some((id, token));
            // If the reply says that the predecessor is not first, an earlier `first` is kept only while the reply may
            // predate the predecessor's grant. After that, the reply means that the predecessor has expired, and that a late
            // copy of its `join` has queued it again behind the current holder. Its release must then grant nothing.
            entry.first = first || entry.first && now < entry.grant_is_new_until;
        }
        let entry = entries.claims.get_mut(&id)?;
        // The reply shows another claim ahead of this one. Unless this claim was granted the lock at this same position,
        // which the token identifies, it neither holds nor is first, whatever was recorded earlier. The server may have
        // removed the claim, and then queued it again because a `join` arrived late.
        if behind.is_some_and(|behind| entry.held != Some(behind.token)) {
            (entry.held, entry.first) = (None, false);
        }
        let held = entry.held?;
        entry.until = now + MEMORY;
        Some(held)
    }

    /// Records that the engine is notifying this claim of its grant, so the claim is now first in its queue.
    pub fn holds(&self, id: ClaimId, token: Token, now: Moment) {
        if is_enabled() {
            self.lock().grant(id, token, now);
        }
    }

    /// Records that this claim is being released. If it is first in its queue and its successor is known, records a grant to
    /// the successor, and returns the successor and its token. The caller must then notify the successor. No handoff happens
    /// unless the successor's token is higher than the one recorded for this claim's grant.
    pub fn goes(&self, id: ClaimId, now: Moment) -> Option<(ClaimId, Token)> {
        let mut entries = self.lock();
        let entry = entries.claims.remove(&id).filter(|_| is_enabled())?;
        let (next, token) = entry.next.filter(|(_, token)| entry.first && entry.held < Some(*token))?;
        entries.grant(next, token, now);
        Some((next, token))
    }

    /// Records that the server no longer has this claim, so that a later release of it hands the lock to no successor.
    pub fn gone(&self, id: ClaimId) {
        self.lock().claims.remove(&id);
    }

    /// Unlinks this claim from its predecessor, so that the predecessor's release does not hand the lock to it. An engine
    /// calls this when another program's lock is ahead of the claim, or when a try may remove the claim from the queue.
    pub fn cut_off(&self, id: ClaimId) {
        for entry in self.lock().claims.values_mut() {
            entry.next.take_if(|(next, _)| *next == id);
        }
    }

    /// Forgets every known successor, because the server may have lost its queues. Recorded grants are kept.
    pub fn forget(&self) {
        for entry in self.lock().claims.values_mut() {
            entry.next = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Moment = Moment::BOOT;

    fn token(n: u64) -> Token {
        Token::new(n).unwrap()
    }

    fn behind(before: u128, first: bool, own: u64) -> Option<QueuePosition> {
        Some(QueuePosition { before: ClaimId(before), first, token: token(own) })
    }

    #[test]
    fn each_release_hands_the_lock_to_the_next_waiter() {
        let handoff = Handoff::default();
        assert_eq!(handoff.waits(ClaimId(2), behind(1, true, 20), NOW), None);
        assert_eq!(handoff.waits(ClaimId(3), behind(2, false, 30), NOW), None);
        assert_eq!(handoff.goes(ClaimId(1), NOW), Some((ClaimId(2), token(20))));
        assert_eq!(handoff.goes(ClaimId(1), NOW), None, "once");
        // The server reports claim 2 as waiting until it receives the release, and again if it loses the release in a crash.
        assert_eq!(handoff.waits(ClaimId(2), behind(1, true, 20), NOW), Some(token(20)));
        assert_eq!(handoff.goes(ClaimId(2), NOW), Some((ClaimId(3), token(30))));
    }

    #[test]
    fn a_waiter_that_leaves_causes_no_handoff() {
        let handoff = Handoff::default();
        handoff.waits(ClaimId(2), behind(1, true, 20), NOW);
        handoff.waits(ClaimId(3), behind(2, false, 30), NOW);
        assert_eq!(handoff.goes(ClaimId(2), NOW), None);
        // Claim 2 has left, so only the server knows the new position of claim 3.
        handoff.goes(ClaimId(1), NOW);
        assert_eq!(handoff.waits(ClaimId(3), None, NOW), None);
        // Once the server has granted the lock to claim 3, that claim counts as first.
        handoff.waits(ClaimId(4), behind(3, false, 40), NOW);
        handoff.holds(ClaimId(3), token(30), NOW);
        assert_eq!(handoff.goes(ClaimId(3), NOW), Some((ClaimId(4), token(40))));
    }

    #[test]
    fn a_lock_taken_by_another_program_is_not_handed_off() {
        let handoff = Handoff::default();
        handoff.waits(ClaimId(2), behind(1, true, 20), NOW);
        handoff.gone(ClaimId(1));
        assert_eq!(handoff.goes(ClaimId(1), NOW), None, "the server has said that it holds no more");
        handoff.waits(ClaimId(4), behind(3, true, 40), NOW);
        handoff.cut_off(ClaimId(4));
        assert_eq!(
            handoff.goes(ClaimId(3), NOW),
            None,
            "the next one has been told that somebody else is before it"
        );
    }

    #[test]
    fn a_granted_claim_that_is_queued_again_no_longer_holds() {
        let handoff = Handoff::default();
        handoff.waits(ClaimId(2), behind(1, true, 20), NOW);
        handoff.goes(ClaimId(1), NOW);
        assert_eq!(handoff.waits(ClaimId(2), behind(3, true, 40), NOW), None);
        assert_eq!(handoff.waits(ClaimId(2), behind(3, true, 40), NOW), None);
        assert_eq!(handoff.goes(ClaimId(3), NOW), Some((ClaimId(2), token(40))));
    }

    #[test]
    fn releasing_a_requeued_former_holder_causes_no_handoff() {
        let handoff = Handoff::default();
        handoff.waits(ClaimId(2), behind(1, true, 20), NOW);
        assert_eq!(handoff.waits(ClaimId(1), behind(2, true, 30), NOW), None);
        handoff.waits(ClaimId(3), behind(1, false, 40), NOW);
        assert_eq!(handoff.goes(ClaimId(1), NOW), None, "the second one holds");
    }

    #[test]
    fn a_holder_requeued_by_a_late_join_causes_no_handoff() {
        for reconnected in [false, true] {
            let handoff = Handoff::default();
            handoff.holds(ClaimId(1), token(10), NOW);
            handoff.waits(ClaimId(2), behind(1, true, 20), NOW);
            if reconnected {
                handoff.forget();
            }
            // Claim 1 expires, and a late copy of its `join` queues it again. The reply to that copy is lost.
            let later = NOW + Duration::from_millis(100);
            handoff.holds(ClaimId(2), token(20), later);
            handoff.waits(ClaimId(3), behind(1, false, 40), later);
            assert_eq!(handoff.goes(ClaimId(1), later), None, "the second claim holds");
        }
    }

    #[test]
    fn a_join_that_precedes_the_release_does_not_stop_the_next_handoff() {
        let handoff = Handoff::default();
        handoff.waits(ClaimId(2), behind(1, true, 20), NOW);
        handoff.goes(ClaimId(1), NOW);
        handoff.waits(ClaimId(3), behind(2, false, 30), NOW);
        assert_eq!(handoff.goes(ClaimId(2), NOW), Some((ClaimId(3), token(30))));
    }

    #[test]
    fn a_successor_with_a_lower_token_gets_no_handoff() {
        let handoff = Handoff::default();
        handoff.waits(ClaimId(2), behind(1, true, 20), NOW);
        handoff.holds(ClaimId(1), token(21), NOW);
        assert_eq!(handoff.goes(ClaimId(1), NOW), None);
    }

    #[test]
    fn forget_clears_successors_but_keeps_grants() {
        let handoff = Handoff::default();
        handoff.waits(ClaimId(2), behind(1, true, 20), NOW);
        handoff.waits(ClaimId(3), behind(2, false, 30), NOW);
        handoff.goes(ClaimId(1), NOW);
        handoff.forget();
        assert_eq!(handoff.waits(ClaimId(2), None, NOW), Some(token(20)));
        assert_eq!(handoff.goes(ClaimId(2), NOW), None);
    }

    #[test]
    fn outdated_entries_are_removed() {
        let handoff = Handoff::default();
        for id in 0..10_000 {
            handoff.waits(ClaimId(id + 1), behind(id, false, 1), NOW + Duration::from_millis(id as u64 * 10));
        }
        assert!(handoff.lock().claims.len() < 2000, "{}", handoff.lock().claims.len());
    }
}
