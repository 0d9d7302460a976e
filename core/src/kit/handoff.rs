//! Local handoff: when a holder and its successor use the same engine instance, the engine grants the lock to the successor
//! without waiting for the server. The server learns of the handoff when it receives the release.
//!
//! This is safe because claims ahead of a given claim can leave the queue but never join it. When the head of the queue
//! leaves, its successor is the new head, whether or not the server knows that yet. The server's last reply to the successor
//! promised to keep that claim for its TTL, so the server admits no other claim during that time. The token belongs to the
//! queue position, so the engine knows the successor's token in advance.
//!
//! A release hands the lock on only if the released claim is known to be first. Either the successor's reply has said so, or
//! the claim has been granted the lock at the position that the successor follows. The id alone does not prove the latter:
//! after a claim has expired or left, a late copy of its `join` can queue the id again, behind another holder. So a grant
//! counts only until the claim's first release, and only while the server must still have the claim at the granted position.
//!
//! An engine may use this only where every waiter requests the whole lock, tokens are assigned at `join`, and no
//! other program can acquire the lock while a claim waits.
//!
//! Positions are stored by claim id, so an id must not be reused after its claim has ended. A `Client` never reuses one. A
//! program that forwards the claims of other processes cannot prevent reuse, so it must call [`disable_local_handoff`].

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use hashbrown::HashMap;

use crate::claim::{ClaimId, WAITING_TTL_MAX};
use crate::clock::Moment;
use crate::sync::Unpoisoned;
use crate::token::Token;

/// How long an entry is kept, at least, after its last update. This is the longest TTL that a waiter can have.
const RETENTION: Duration = WAITING_TTL_MAX;
/// The number of entries at which outdated ones are first removed.
const SWEEP_MIN: usize = 64;
/// For this long after a grant, a reply that does not show the new holder as first is assumed to predate the grant.
const STALE_REPLY: Duration = Duration::from_millis(50);
/// The shortest TTL that a claim can have.
const TTL_MIN: Duration = Duration::from_millis(100);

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

/// The request to which the server has replied that a claim is waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitRequest {
    /// Whether the request was a `join`. The reply to a `refresh` proves less, because it can arrive after the claim's release.
    pub is_join: bool,
    /// A time before the request was sent.
    pub sent: Moment,
    /// The TTL that the server has granted to the waiting claim.
    pub ttl: Duration,
}

/// What one engine instance knows about its waiting claims, their predecessors, and the holders that were granted the lock
/// after waiting.
#[derive(Debug, Default)]
pub struct Handoff(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    claims: HashMap<ClaimId, Entry>,
    sweep_at: usize,
}

#[derive(Debug, Default)]
struct Entry {
    /// This claim's successor, and the position that the server has reported to the successor.
    next: Option<(ClaimId, QueuePosition)>,
    /// The token of this claim's own position, and the time until which the server certainly keeps the claim there.
    kept: Option<(Token, Moment)>,
    /// The token with which this claim was granted the lock, by a local handoff or by a notification.
    held: Option<Token>,
    granted_at: Moment,
    outdated_at: Moment,
}

impl Entry {
    /// Whether the claim has been granted the lock, and cannot have been queued again since it joined.
    fn holds_its_position(&self, now: Moment) -> bool {
        self.kept.is_some_and(|(token, until)| self.held == Some(token) && now < until)
    }
}

impl Entries {
    fn of(&mut self, id: ClaimId, now: Moment) -> &mut Entry {
        if self.claims.len() >= self.sweep_at.max(SWEEP_MIN) {
            self.claims.retain(|_, entry| now < entry.outdated_at);
            self.sweep_at = 2 * self.claims.len();
        }
        let entry = self.claims.entry(id).or_default();
        entry.outdated_at = now + RETENTION;
        entry
    }

    fn grant(&mut self, id: ClaimId, token: Token, now: Moment) {
        let entry = self.of(id, now);
        (entry.held, entry.granted_at) = (Some(token), now);
    }
}

impl Handoff {
    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unpoisoned()
    }

    /// Records a reply in which the claim `id` is still waiting, at the position `behind` if that is known.
    ///
    /// If the claim has already been granted the lock, the claims that were ahead of it are gone and the reply is out of
    /// date: the server has not seen the release yet, or has lost it in a crash. The claim then still holds, and this
    /// returns its token. The exception is a position with a different token, which cancels the recorded grant.
    pub fn waits_after(
        &self,
        request: WaitRequest,
        id: ClaimId,
        behind: Option<QueuePosition>,
        now: Moment,
    ) -> Option<Token> {
        let mut entries = self.lock();
        if let Some(position) = behind.filter(|_| is_enabled()) {
            let predecessor = entries.of(position.before, now);
            predecessor.next = Some((id, position));
            // A holder that is not first may have been evicted by an operator, and then queued again by a late `join`.
            if !position.first && predecessor.held.is_some() && now >= predecessor.granted_at + STALE_REPLY {
                predecessor.kept = None;
            }
            // The last quarter of the TTL is a margin for clock drift.
            let until = request.sent + request.ttl * 3 / 4;
            if request.is_join {
                entries.of(id, now).kept = Some((position.token, until));
            } else if let Some(Entry { kept: Some((token, kept_until)), .. }) = entries.claims.get_mut(&id)
                && *token == position.token
            {
                *kept_until = until.max(*kept_until);
            }
        }
        let entry = entries.claims.get_mut(&id)?;
        entry.outdated_at = now + RETENTION;
        // With another token, the server has removed the claim, and has queued its id again because a `join` was repeated.
        entry.held.take_if(|held| behind.is_some_and(|position| position.token != *held));
        entry.held
    }

    /// Like [`waits_after`](Self::waits_after), for a caller that does not know the request. It assumes a `join` with the shortest
    /// TTL. The claim's position is then trusted only briefly, and a later release hands the lock on only if the successor's reply
    /// has shown the claim as first.
    pub fn waits(&self, id: ClaimId, behind: Option<QueuePosition>, now: Moment) -> Option<Token> {
        self.waits_after(WaitRequest { is_join: true, sent: now, ttl: TTL_MIN }, id, behind, now)
    }

    /// Records that the engine is notifying this claim of its grant.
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
        let (next, QueuePosition { first, token, .. }) = entry.next?;
        let is_first = first || entry.holds_its_position(now);
        (is_first && entry.held < Some(token)).then(|| {
            entries.grant(next, token, now);
            (next, token)
        })
    }

    /// Records that the server no longer has this claim, so that a later release of it hands the lock to no successor.
    pub fn gone(&self, id: ClaimId) {
        self.lock().claims.remove(&id);
    }

    /// Unlinks this claim from its predecessor, so that the predecessor's release does not hand the lock to it, and stops
    /// relying on its position. An engine calls this when another program's lock is ahead of the claim, or when a try may
    /// remove the claim from the queue.
    pub fn cut_off(&self, id: ClaimId) {
        for (claim, entry) in &mut self.lock().claims {
            entry.next.take_if(|(next, _)| *next == id);
            entry.kept.take_if(|_| *claim == id);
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
    fn a_repeated_release_of_a_requeued_waiter_causes_no_handoff() {
        let handoff = Handoff::default();
        handoff.waits(ClaimId(2), behind(1, true, 20), NOW);
        handoff.goes(ClaimId(2), NOW);
        // Another client joins, and a late copy of claim 2's `join` queues that id behind it. Claim 3 follows.
        handoff.waits(ClaimId(3), behind(2, false, 50), NOW);
        handoff.goes(ClaimId(1), NOW);
        assert_eq!(handoff.goes(ClaimId(2), NOW), None, "the other client holds");
    }

    fn at(seconds: u64) -> Moment {
        NOW + Duration::from_secs(seconds)
    }

    fn request(is_join: bool, sent: u64) -> WaitRequest {
        WaitRequest { is_join, sent: at(sent), ttl: Duration::from_secs(4) }
    }

    /// Claim 2 sends its `join` at 0 s, and gets the token 20 at 2 s. After `meanwhile`, claim 3 queues behind it. Returns whether
    /// a grant to claim 2 with the token `granted` lets its release at `released` seconds hand the lock on.
    fn hands_on(meanwhile: impl Fn(&Handoff), granted: u64, released: u64) -> bool {
        let handoff = Handoff::default();
        handoff.waits_after(request(true, 0), ClaimId(2), behind(1, true, 20), at(2));
        meanwhile(&handoff);
        handoff.waits_after(request(true, 2), ClaimId(3), behind(2, false, 90), at(2));
        handoff.holds(ClaimId(2), token(granted), at(2));
        handoff.goes(ClaimId(2), at(released)).is_some()
    }

    #[test]
    fn a_grant_counts_only_while_the_server_must_keep_its_position() {
        let refresh = |own| {
            move |handoff: &Handoff| {
                _ = handoff.waits_after(request(false, 2), ClaimId(2), behind(1, true, own), at(2))
            }
        };
        assert!(hands_on(|_| {}, 20, 2));
        assert!(!hands_on(|_| {}, 20, 3), "the TTL counts from the request");
        assert!(hands_on(refresh(20), 20, 4));
        assert!(!hands_on(refresh(40), 20, 4), "the refresh has renewed another position");
        assert!(!hands_on(|_| {}, 10, 2), "the grant was for an earlier position");
        assert!(!hands_on(|handoff| handoff.cut_off(ClaimId(2)), 20, 2), "a try may have removed the claim");
    }

    #[test]
    fn a_refresh_that_is_answered_after_the_release_records_no_position() {
        let released = |handoff: &Handoff| {
            handoff.goes(ClaimId(2), at(2));
            handoff.waits_after(request(false, 2), ClaimId(2), behind(1, true, 20), at(2));
        };
        assert!(!hands_on(released, 20, 2));
    }

    #[test]
    fn a_holder_that_is_not_first_long_after_its_grant_causes_no_handoff() {
        let granted = |seconds| move |handoff: &Handoff| handoff.holds(ClaimId(2), token(20), at(seconds));
        assert!(hands_on(granted(2), 20, 2));
        assert!(!hands_on(granted(1), 20, 2));
    }

    #[test]
    fn a_renewed_holder_is_not_swept() {
        let handoff = Handoff::default();
        handoff.holds(ClaimId(1), token(10), NOW);
        handoff.waits(ClaimId(1), None, at(4));
        (2..200).for_each(|id| handoff.holds(ClaimId(id), token(20), at(6)));
        assert_eq!(handoff.waits(ClaimId(1), None, at(6)), Some(token(10)));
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
