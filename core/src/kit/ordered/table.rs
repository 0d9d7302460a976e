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

/// After a failed try to end a contender, how long until the next.
pub(super) const RETRY: Duration = Duration::from_secs(1);

/// A waiter skips one read of its queue for every so many claims ahead of it, so its refreshes read about so many on average.
const AHEAD_PER_SKIP: u32 = 32;

/// What is known of a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// It has been sent, or is about to be, and nobody knows what came of it.
    Entering,
    Waiting,
    /// A try is removing its contender. Only that request may find it held.
    Withdrawing,
    Held(Token),
    /// To be let run out.
    Revoked,
    /// Its contender, if there is one, must go.
    Left,
}

/// The right to put a claim in the queue, or to withdraw it.
pub(super) type EnterLock = Arc<tokio::sync::Mutex<()>>;

/// A claim.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) claim: Claim,
    pub(super) state: State,
    /// Under which session, once it has one.
    pub(super) session: Option<Arc<Session>>,
    /// Its contender, once it is known.
    pub(super) key: Option<Key>,
    /// When it is dead unless it is refreshed; of one that has left, when to try again to end its contender.
    pub(super) due: Moment,
    /// Whom it waits for, and the stamp of the queue in which they stood.
    pub(super) blockers: Option<(Blockers, u64)>,
    /// How many claims were ahead of it when its queue was last read.
    ahead: u32,
    /// How many refreshes have not read the queue since.
    skipped: u32,
    /// Whether it has had to wait behind more than one.
    pub(super) crowded: bool,
    /// Who has it puts the claim in the queue.
    pub(super) enter_lock: EnterLock,
    /// Nobody knows what a try to put it there has come to.
    doubtful: bool,
}

/// What a `join` finds.
pub(super) enum Found {
    /// Nothing, or a try of which nobody knows what came: enter, once nobody else does.
    Enter(EnterLock),
    /// It stands already: renew.
    Standing(EnterLock),
    Over,
}

/// All of them.
#[derive(Debug, Default)]
pub(super) struct Table {
    entries: HashMap<ClaimId, Entry>,
    /// Why the claims of lost sessions ended, each kept until the claim would have expired.
    end_reasons: HashMap<ClaimId, (Error, Moment)>,
}

impl Table {
    /// A `join` has come.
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
            crowded: false,
            enter_lock: EnterLock::default(),
            doubtful: false,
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

    /// A claim that is alive.
    pub(super) fn alive(&self, id: ClaimId, now: Moment) -> Option<&Entry> {
        self.entries.get(&id).filter(|e| e.due > now && !matches!(e.state, State::Left | State::Revoked))
    }

    /// A claim is about to be sent under this session; `false` if it has died or left while that was waited for: a contender
    /// for it would only be in the way.
    pub(super) fn send(&mut self, id: ClaimId, session: &Arc<Session>, now: Moment) -> bool {
        let alive = self.alive(id, now).is_some();
        if let Some(entry) = self.entries.get_mut(&id).filter(|_| alive) {
            entry.session = Some(Arc::clone(session));
        }
        alive
    }

    /// Any claim that is known.
    pub(super) fn get_mut(&mut self, id: ClaimId) -> Option<&mut Entry> {
        self.entries.get_mut(&id)
    }

    /// Whether a claim is being put in the queue now.
    pub(super) fn is_entering(&self, id: ClaimId) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.enter_lock.try_lock().is_err())
    }

    /// Whether a request to put the claim in the queue had an unknown outcome.
    pub(super) fn is_doubtful(&self, id: ClaimId) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.doubtful)
    }

    /// Marks a live waiter as withdrawing, and returns its session and its contender. `None` if it does not wait.
    pub(super) fn begin_withdrawal(&mut self, id: ClaimId, now: Moment) -> Option<(Arc<Session>, Key)> {
        let entry = self.entries.get_mut(&id).filter(|e| e.state == State::Waiting && e.due > now)?;
        let contender = (entry.session.clone()?, entry.key.clone()?);
        entry.state = State::Withdrawing;
        Some(contender)
    }

    /// Lets [`settle`](Self::settle) change a withdrawing claim again.
    pub(super) fn end_withdrawal(&mut self, id: ClaimId) {
        if let Some(entry) = self.entries.get_mut(&id).filter(|e| e.state == State::Withdrawing) {
            entry.state = State::Waiting;
        }
    }

    /// The enter locks of all claims.
    pub(super) fn enter_locks(&self) -> Vec<EnterLock> {
        self.entries.values().map(|entry| Arc::clone(&entry.enter_lock)).collect()
    }

    /// Takes in where a claim stands; `false` if it is over. `now` is when that was asked, if its owner did, and then
    /// it lives on for `ttl`.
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
                // A hold is one until its owner ends it or its session does: an older look at the queue is late.
                if !matches!(entry.state, State::Held(_)) {
                    entry.state = State::Waiting;
                    (entry.ahead, entry.skipped) = (*ahead, 0);
                    entry.crowded |= *ahead > 1;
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

    /// Renews a live waiter whose queue was not read, and returns its last position. `None` if it does not wait.
    pub(super) fn keep_waiting(&mut self, id: ClaimId, now: Moment, ttl: Duration) -> Option<Position> {
        let entry = self.entries.get_mut(&id)?;
        let (blockers, _) = entry.blockers.clone()?;
        entry.skipped += 1;
        entry.due = entry.due.max(now + ttl.min(WAITING_TTL_MAX));
        Some(Position::Queued { ahead: entry.ahead, blockers })
    }

    /// Forgets a claim.
    pub(super) fn forget(&mut self, id: ClaimId) -> Option<Entry> {
        self.entries.remove(&id)
    }

    /// A try to put a claim in the queue has failed, and certainly if it was `unsent`. Then it is forgotten, unless an earlier one may
    /// have succeeded: what stands there would be taken for nobody's.
    pub(super) fn failed(&mut self, id: ClaimId, unsent: bool) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.doubtful |= !unsent;
        if !entry.doubtful && entry.key.is_none() && entry.state != State::Revoked {
            self.entries.remove(&id);
        }
    }

    /// Marks a claim as one that must go; `None` if it is not known.
    pub(super) fn leave(&mut self, id: ClaimId, now: Moment) -> Option<Removal> {
        let entry = self.entries.get_mut(&id)?;
        entry.state = State::Left;
        entry.due = now + RETRY;
        Some(Removal { id, name: entry.claim.name.clone(), key: entry.key.clone() })
    }

    /// The contenders that must go now: of claims that died, and of those that could not be ended before.
    pub(super) fn overdue(&mut self, now: Moment) -> Vec<Removal> {
        self.end_reasons.retain(|_, (_, due)| *due > now);
        let mut going = Vec::new();
        for (id, entry) in &mut self.entries {
            if entry.due <= now {
                entry.state = State::Left;
                entry.due = now + RETRY;
                going.push(Removal { id: *id, name: entry.claim.name.clone(), key: entry.key.clone() });
            }
        }
        going
    }

    /// When the next one is due.
    pub(super) fn next_due(&self) -> Moment {
        let reasons = self.end_reasons.values().map(|(_, due)| *due);
        self.entries.values().map(|e| e.due).chain(reasons).min().unwrap_or(Moment::NEVER)
    }

    /// Forgets the claims of sessions that are over; whether there were any.
    pub(super) fn purge(&mut self) -> bool {
        let before = self.entries.len();
        for (id, entry) in self.entries.extract_if(|_, e| e.session.as_ref().is_some_and(|s| s.is_over())) {
            if let Some(reason) = entry.session.as_ref().and_then(|session| session.end_reason()) {
                self.end_reasons.insert(id, (reason.clone(), entry.due));
            }
        }
        self.entries.len() < before
    }

    /// The store's reason, if this claim ended with its session.
    pub(super) fn end_reason(&self, id: ClaimId) -> Option<Error> {
        self.end_reasons.get(&id).map(|(reason, _)| reason.clone())
    }

    /// The claims that stand under a session, as far as they are known to.
    pub(super) fn under(&self, session: &Arc<Session>) -> Vec<ClaimId> {
        let stands = |e: &Entry| e.is_under(session) && e.key.is_some() && e.state != State::Left;
        self.entries.iter().filter(|(_, e)| stands(e)).map(|(id, _)| *id).collect()
    }

    /// Whether a session has any claims.
    pub(super) fn uses(&self, session: &Arc<Session>) -> bool {
        self.entries.values().any(|e| e.is_under(session))
    }

    /// Whether a claim is known.
    pub(super) fn knows(&self, id: ClaimId) -> bool {
        self.entries.contains_key(&id)
    }
}

/// A contender that must go.
#[derive(Clone, Debug)]
pub(super) struct Removal {
    pub(super) id: ClaimId,
    pub(super) name: Name,
    /// `None` if it has still to be found.
    pub(super) key: Option<Key>,
}

impl Entry {
    /// Its own contender and the one that blocks it: it waits as long as both exist. `None` if its refresh must read the queue.
    pub(super) fn keys_to_check(&self) -> Option<[Key; 2]> {
        match &self.blockers {
            Some((Blockers::Gone(keys), _)) if self.skipped < self.ahead / AHEAD_PER_SKIP => {
                let ([blocker], own) = (&keys[..], self.key.as_ref()?) else { return None };
                // A claim blocks itself while the store has still to admit it.
                (blocker != own).then(|| [own.clone(), blocker.clone()])
            }
            _ => None,
        }
    }

    fn is_under(&self, session: &Arc<Session>) -> bool {
        self.session.as_ref().is_some_and(|s| Arc::ptr_eq(s, session))
    }
}
