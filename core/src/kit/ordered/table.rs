//! The client's table of its claims in the store, with the state and deadline of each.
//!
//! It does no I/O and reads no clock: callers pass the time in.

use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;

use crate::claim::{Claim, ClaimId, WAITING_TTL_MAX};
use crate::clock::Moment;
use crate::error::Error;
use crate::kit::ordered::rule::{Blockers, Position};
use crate::kit::ordered::session::Session;
use crate::kit::ordered::store::Key;
use crate::name::Name;
use crate::token::Token;

/// The delay before an unconfirmed removal is retried.
pub(super) const RETRY: Duration = Duration::from_secs(1);

/// The most claims whose removal is retried although their contender is unknown. Every join that fails in an outage can leave
/// one. The others are forgotten, so that the session's sweep removes their contenders, if they have any.
pub(super) const UNKNOWN_MAX: usize = 64;

/// Between two reads of its queue, a waiter may skip the read in `ahead / AHEAD_PER_SKIP` refreshes, where `ahead` is the
/// number of claims ahead of it. Longer queues are thus read less often, which bounds the average cost of a refresh.
const AHEAD_PER_SKIP: u32 = 32;

/// The state of a claim. A claim in the state `Revoked` or `Left` is never granted or renewed again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The claim's join has not been sent, is in flight, or has an unknown outcome.
    Entering,
    Waiting,
    /// A try is removing the claim's contender. Only that try may report the claim as held.
    Withdrawing,
    Held(Token),
    /// The claim can no longer be renewed. Its contender stays until the claim's deadline, because the holder may rely
    /// on the lease until then.
    Revoked,
    /// The claim has ended. If it has a contender in the store, that contender must be removed.
    Left,
}

/// Serializes the requests that add or withdraw one claim's contender.
pub(super) type EnterLock = Arc<tokio::sync::Mutex<()>>;

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) claim: Claim,
    pub(super) state: State,
    /// The claim's session, which is set just before the join is sent.
    pub(super) session: Option<Arc<Session>>,
    /// The key of the claim's contender, once it is known.
    pub(super) key: Option<Key>,
    /// When the claim expires unless it is refreshed. In the state `Left`, when to retry removing its contender.
    pub(super) due: Moment,
    /// The contenders that the claim waits for, and the store's version of the queue snapshot that showed them.
    pub(super) blockers: Option<(Blockers, u64)>,
    /// How many claims were ahead of this one when its queue was last read.
    ahead: u32,
    /// How many refreshes have skipped reading the queue since the last read.
    skipped: u32,
    /// Whether the claim has ever waited behind more than one contender.
    pub(super) contended: bool,
    pub(super) enter_lock: EnterLock,
    /// Whether a join had an unknown outcome, so that a contender may exist although `key` is `None`.
    outcome_unknown: bool,
}

/// What a join has to do, given the claim's state.
pub(super) enum Found {
    /// No contender is known: lock the `EnterLock`, and add a contender.
    Enter(EnterLock),
    /// The claim is in the queue: renew it.
    Standing(EnterLock),
    Over,
}

#[derive(Debug, Default)]
pub(super) struct Table {
    entries: HashMap<ClaimId, Entry>,
    /// Why the claims of lost sessions ended, each kept until the claim would have expired.
    end_reasons: HashMap<ClaimId, (Error, Moment)>,
}

impl Table {
    /// Registers a claim if it is new.
    pub(super) fn admit(&mut self, claim: &Claim, now: Moment) -> Found {
        let due = now + claim.waiting_ttl();
        let entry = self.entries.entry(claim.id).or_insert_with(|| Entry {
            claim: claim.clone(),
            state: State::Entering,
            session: None,
            key: None,
            due,
            blockers: None,
            ahead: 0,
            skipped: 0,
            contended: false,
            enter_lock: EnterLock::default(),
            outcome_unknown: false,
        });
        match entry.state {
            State::Left | State::Revoked => Found::Over,
            _ if entry.due <= now => Found::Over,
            State::Entering => Found::Enter(Arc::clone(&entry.enter_lock)),
            State::Waiting | State::Withdrawing | State::Held(_) => {
                Found::Standing(Arc::clone(&entry.enter_lock))
            }
        }
    }

    /// The claim, unless it has expired, left or been revoked.
    pub(super) fn alive(&self, id: ClaimId, now: Moment) -> Option<&Entry> {
        self.entries.get(&id).filter(|e| e.due > now && !matches!(e.state, State::Left | State::Revoked))
    }

    /// Assigns a session to a claim before its join is sent. Returns `false` if the claim has ended
    /// meanwhile, and must not be sent.
    pub(super) fn send(&mut self, id: ClaimId, session: &Arc<Session>, now: Moment) -> bool {
        let alive = self.alive(id, now).is_some();
        if let Some(entry) = self.entries.get_mut(&id).filter(|_| alive) {
            entry.session = Some(Arc::clone(session));
        }
        alive
    }

    pub(super) fn get_mut(&mut self, id: ClaimId) -> Option<&mut Entry> {
        self.entries.get_mut(&id)
    }

    /// Whether a join or a try of this claim is in flight.
    pub(super) fn is_entering(&self, id: ClaimId) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.enter_lock.try_lock().is_err())
    }

    /// Whether a request to put the claim in the queue had an unknown outcome.
    pub(super) fn is_outcome_unknown(&self, id: ClaimId) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.outcome_unknown)
    }

    /// Marks a live waiter as withdrawing, and returns its session and its contender's key. `None` if the claim is not
    /// waiting.
    pub(super) fn begin_withdrawal(&mut self, id: ClaimId, now: Moment) -> Option<(Arc<Session>, Key)> {
        let entry = self.entries.get_mut(&id).filter(|e| e.state == State::Waiting && e.due > now)?;
        let contender = (entry.session.clone()?, entry.key.clone()?);
        entry.state = State::Withdrawing;
        Some(contender)
    }

    /// Returns a withdrawing claim to `Waiting`, so that [`settle`](Self::settle) can change its state again.
    pub(super) fn end_withdrawal(&mut self, id: ClaimId) {
        if let Some(entry) = self.entries.get_mut(&id).filter(|e| e.state == State::Withdrawing) {
            entry.state = State::Waiting;
        }
    }

    pub(super) fn enter_locks(&self) -> Vec<EnterLock> {
        self.entries.values().map(|entry| Arc::clone(&entry.enter_lock)).collect()
    }

    /// Records a claim's position, and returns `false` if the claim has ended. If `ttl` is given, also extends the
    /// claim's deadline. The TTL counts from `now`, which is the time at which the request began.
    pub(super) fn settle(
        &mut self,
        id: ClaimId,
        position: &Position,
        stamp: u64,
        now: Moment,
        ttl: Option<Duration>,
    ) -> bool {
        let Some(entry) = self.entries.get_mut(&id) else { return false };
        if matches!(entry.state, State::Left | State::Revoked) || entry.due <= now {
            return false;
        }
        if entry.state == State::Withdrawing {
            return true;
        }
        let ttl = match position {
            Position::Held(token) => {
                entry.state = State::Held(*token);
                entry.blockers = None;
                ttl
            }
            Position::Queued { blockers, ahead } => {
                // A holder never becomes a waiter again, so this read must be older than the grant.
                if !matches!(entry.state, State::Held(_)) {
                    entry.state = State::Waiting;
                    (entry.ahead, entry.skipped) = (*ahead, 0);
                    entry.contended |= *ahead > 1;
                    entry.blockers = Some((blockers.clone(), stamp));
                }
                ttl.map(|ttl| ttl.min(WAITING_TTL_MAX))
            }
            Position::Refused(_) | Position::Absent => {
                entry.state = State::Left;
                entry.due = now;
                return false;
            }
        };
        if let Some(ttl) = ttl {
            entry.due = entry.due.max(now + ttl);
        }
        true
    }

    /// Renews a live waiter whose queue was not read, and returns its last position. `None` if the claim is not waiting.
    pub(super) fn keep_waiting(&mut self, id: ClaimId, now: Moment, ttl: Duration) -> Option<Position> {
        let entry = self.entries.get_mut(&id)?;
        let (blockers, _) = entry.blockers.clone()?;
        entry.skipped += 1;
        entry.due = entry.due.max(now + ttl.min(WAITING_TTL_MAX));
        Some(Position::Queued { ahead: entry.ahead, blockers })
    }

    pub(super) fn forget(&mut self, id: ClaimId) -> Option<Entry> {
        self.entries.remove(&id)
    }

    /// Records a failed join. The claim is forgotten only if none of its joins can have been applied, because
    /// a sweep removes the contenders of unknown claims.
    pub(super) fn failed(&mut self, id: ClaimId, not_applied: bool) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.outcome_unknown |= !not_applied;
        if !entry.outcome_unknown && entry.key.is_none() && entry.state != State::Revoked {
            self.entries.remove(&id);
        }
    }

    /// Ends a claim before its removal is sent. Returns `None` for an unknown claim.
    pub(super) fn leave(&mut self, id: ClaimId, now: Moment) -> Option<Removal> {
        let entry = self.entries.get_mut(&id)?;
        entry.state = State::Left;
        entry.due = now + RETRY;
        Some(Removal { id, name: entry.claim.name.clone(), key: entry.key.clone() })
    }

    /// Ends the expired claims, and returns their removals and those that are due for a retry.
    pub(super) fn overdue(&mut self, now: Moment) -> Vec<Removal> {
        self.end_reasons.retain(|_, (_, due)| *due > now);
        let mut unknown = 0;
        self.entries.retain(|_, entry| {
            let is_unknown =
                entry.state == State::Left && entry.key.is_none() && entry.enter_lock.try_lock().is_ok();
            unknown += usize::from(is_unknown);
            !is_unknown || unknown <= UNKNOWN_MAX
        });
        let mut removals = Vec::new();
        for (id, entry) in &mut self.entries {
            if entry.due <= now {
                entry.state = State::Left;
                entry.due = now + RETRY;
                removals.push(Removal { id: *id, name: entry.claim.name.clone(), key: entry.key.clone() });
            }
        }
        removals
    }

    /// When [`overdue`](Self::overdue) next has work to do.
    pub(super) fn next_due(&self) -> Moment {
        let reasons = self.end_reasons.values().map(|(_, due)| *due);
        self.entries.values().map(|e| e.due).chain(reasons).min().unwrap_or(Moment::NEVER)
    }

    /// Forgets the claims of ended sessions, and returns whether there were any.
    pub(super) fn purge(&mut self) -> bool {
        let before = self.entries.len();
        for (id, entry) in self.entries.extract_if(|_, e| e.session.as_ref().is_some_and(|s| s.is_over())) {
            if let Some(reason) = entry.session.as_ref().and_then(|session| session.end_reason()) {
                self.end_reasons.insert(id, (reason.clone(), entry.due));
            }
        }
        self.entries.len() < before
    }

    /// The error with which the store reported the loss of this claim's session; `None` if none is recorded.
    pub(super) fn end_reason(&self, id: ClaimId) -> Option<Error> {
        self.end_reasons.get(&id).map(|(reason, _)| reason.clone())
    }

    /// The claims of a session whose contenders should exist in the store.
    pub(super) fn claims_in(&self, session: &Arc<Session>) -> Vec<ClaimId> {
        let is_stored = |e: &Entry| e.is_in(session) && e.key.is_some() && e.state != State::Left;
        self.entries.iter().filter(|(_, e)| is_stored(e)).map(|(id, _)| *id).collect()
    }

    /// Whether a session has any claims.
    pub(super) fn uses(&self, session: &Arc<Session>) -> bool {
        self.entries.values().any(|e| e.is_in(session))
    }

    pub(super) fn knows(&self, id: ClaimId) -> bool {
        self.entries.contains_key(&id)
    }
}

/// A contender to remove.
#[derive(Clone, Debug)]
pub(super) struct Removal {
    pub(super) id: ClaimId,
    pub(super) name: Name,
    /// The contender's key, or `None` if it must be looked up in the queue.
    pub(super) key: Option<Key>,
}

impl Entry {
    /// The keys of this waiter and of its blocker. While both exist, the claim is still waiting. `None` if its refresh
    /// must read the queue.
    pub(super) fn keys_to_check(&self) -> Option<[Key; 2]> {
        match &self.blockers {
            Some((Blockers::Gone(keys), _)) if self.skipped < self.ahead / AHEAD_PER_SKIP => {
                let ([blocker], own) = (&keys[..], self.key.as_ref()?) else { return None };
                // A claim that awaits only the store's admission is listed as its own blocker, and must read the queue.
                (blocker != own).then(|| [own.clone(), blocker.clone()])
            }
            _ => None,
        }
    }

    fn is_in(&self, session: &Arc<Session>) -> bool {
        self.session.as_ref().is_some_and(|s| Arc::ptr_eq(s, session))
    }
}
