//! The client's lock table: for each key, the lock held in the server and the claims that hold or wait for it.
//! Session locks are re-entrant, so this table is what makes the claims of one client exclude each other.
//!
//! It does no I/O and reads no clock. Work for the server is returned as a [`Command`], one at a time for each key.

use std::collections::VecDeque;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use hashbrown::hash_map::Entry as Slot;
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};

use crate::claim::{Claim, ClaimId, Manner, WAITING_TTL_MAX};
use crate::engine::{Batch, ClaimView, Hint, QueueView, Refusal};
use crate::kit::session_lock::Session;
use crate::ledger::QUEUE_CLAIMS_MAX;
use crate::{Error, Moment, Name, Token};

/// What a client has of a key in the server: by which session, and whether with others.
pub struct HeldLock<L> {
    /// The session.
    pub link: Arc<L>,
    /// Whether others may have it too.
    pub shared: bool,
    /// If that session is one of those that wait.
    pub seat: Option<OwnedSemaphorePermit>,
}

/// What is to be done at the server.
pub enum Command<K, L> {
    /// Takes the key for a claim if it is free, after letting go of what there was.
    Take {
        /// What is taken.
        key: K,
        /// Who wants it.
        claim: Requester,
        /// What is let go of first.
        after: Option<HeldLock<L>>,
    },
    /// Lets more readers in.
    Admit {
        /// What is read under.
        key: K,
        /// Who wants to read.
        claims: Batch<ClaimId>,
    },
    /// Lets go of a key.
    LetGo {
        /// What is let go of.
        key: K,
        /// How it was had.
        grip: HeldLock<L>,
    },
    /// Waits for the key until it is had or [`PendingWait::over`].
    Pursue {
        /// What is waited for.
        key: K,
        /// Who waits, and until when.
        pursuit: Arc<PendingWait>,
    },
}

/// The claim on whose behalf a key is requested.
#[derive(Clone, Copy, Debug)]
pub struct Requester {
    /// The claim.
    pub id: ClaimId,
    /// Whether it shares.
    pub shared: bool,
    /// How long it is to last.
    pub ttl: Duration,
}

/// A blocking wait for a key in the server.
#[derive(Debug)]
pub struct PendingWait {
    /// Whether it is wanted with others.
    pub shared: bool,
    /// Notified once when nobody needs it any more.
    pub over: Notify,
}

/// The operation in progress on a key.
enum Activity {
    Idle,
    /// A request is in flight.
    Asking(Subscribers),
    /// A wait in the server. It is cancelled as soon as it has a subscriber.
    Pursuing(Arc<PendingWait>, Subscribers),
}

/// The tasks that wait for the end of an [`Activity`]. They get `Ok` if the server has refused the key, and otherwise the senders
/// are dropped.
type Subscribers = Vec<oneshot::Sender<()>>;

impl Activity {
    /// A receiver that resolves when the activity ends; `None` if there is no activity.
    fn subscribe(&mut self) -> Option<oneshot::Receiver<()>> {
        let subscribers = match self {
            Self::Idle => return None,
            Self::Asking(subscribers) => subscribers,
            Self::Pursuing(wait, subscribers) => {
                wait.over.notify_one();
                subscribers
            }
        };
        let (end, ended) = oneshot::channel();
        subscribers.push(end);
        Some(ended)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Asking,
    Waiting,
    Held(Token),
}

/// A claim.
struct Entry {
    claim: Claim,
    state: State,
    joined: Moment,
    /// When it is dead unless it is refreshed.
    due: Moment,
    /// Whether its owner stays, and does not just try.
    stays: bool,
    /// Whether it is removed instead of waiting.
    is_try: bool,
    revoked: bool,
}

impl Entry {
    fn requester(&self) -> Requester {
        Requester { id: self.claim.id, shared: is_reader(&self.claim), ttl: self.claim.ttl }
    }

    fn token(&self) -> Option<Token> {
        match self.state {
            State::Held(token) => Some(token),
            State::Asking | State::Waiting => None,
        }
    }
}

/// The claims to one key, those that hold first.
struct Queue<L> {
    entries: VecDeque<Entry>,
    grip: Option<HeldLock<L>>,
    activity: Activity,
    /// Whether a writer elsewhere has kept out readers that wait here: they do not ask again by themselves.
    closed: bool,
}

impl<L> Default for Queue<L> {
    fn default() -> Self {
        Self { entries: VecDeque::new(), grip: None, activity: Activity::Idle, closed: false }
    }
}

impl<L> Queue<L> {
    /// Whether those that hold share.
    fn is_shared(&self) -> bool {
        self.grip.as_ref().is_some_and(|grip| grip.shared)
    }

    /// Whether the first claim is waiting for the key in the mode of this wait.
    fn can_use(&self, pursuit: &PendingWait) -> bool {
        let first = self.entries.front().filter(|first| first.state == State::Waiting);
        first.is_some_and(|first| is_reader(&first.claim) == pursuit.shared)
    }

    /// Whether this wait should continue.
    fn wants(&self, pursuit: &PendingWait) -> bool {
        let is_cancelled =
            matches!(&self.activity, Activity::Pursuing(_, subscribers) if !subscribers.is_empty());
        !is_cancelled && self.can_use(pursuit) && self.entries.iter().any(|entry| entry.stays)
    }

    /// Whether a new claim would have to wait for a claim of this client, however the request in flight ends.
    fn blocks(&self, claim: &Claim) -> bool {
        let is_asking = matches!(self.activity, Activity::Asking(_));
        self.entries.iter().any(|entry| {
            let both_read = is_reader(claim) && is_reader(&entry.claim);
            match entry.state {
                State::Asking => false,
                State::Held(_) => !both_read,
                // A reader that waits behind a request in flight may be admitted next.
                State::Waiting => !(both_read && is_asking),
            }
        })
    }

    /// The capacity of the claims in the queue, if this claim has another.
    fn other_capacity(&self, claim: &Claim) -> Option<u32> {
        self.entries.front().map(|first| first.claim.capacity).filter(|&current| current != claim.capacity)
    }

    fn find(&mut self, id: ClaimId) -> Option<&mut Entry> {
        self.entries.iter_mut().find(|entry| entry.claim.id == id)
    }

    fn ahead(&self, id: ClaimId) -> u32 {
        let ahead = self.entries.iter().position(|entry| entry.claim.id == id).unwrap_or(self.entries.len());
        // Who holds elsewhere is ahead, too.
        let elsewhere = self.entries.front().is_none_or(|first| first.state == State::Waiting);
        (ahead + usize::from(elsewhere)) as u32
    }
}

/// What a `join` finds.
pub enum Joined<K, L> {
    /// That must be done first.
    Act(Command<K, L>),
    /// It waits.
    Queued,
    /// It cannot stand there.
    Refused(Refusal),
    /// It stands there already.
    Known,
}

/// How a claim stands.
pub enum Status<L> {
    /// It holds, by this session.
    Held(Token, Arc<L>),
    /// So many are ahead of it.
    Waiting(u32),
    /// Nobody knows yet.
    Asking,
}

/// What came of asking for a key.
pub enum Taken<L> {
    /// It is had.
    Had(HeldLock<L>, Token),
    /// Somebody else has it.
    Busy,
    /// Not taken, or lost with its session.
    Failed,
}

/// All claims of a client, by the keys `K` that the server knows, over sessions `L`.
pub struct LockTable<K, L> {
    queues: HashMap<K, Queue<L>>,
    key_of: HashMap<ClaimId, K>,
    /// Why the sessions of lost claims ended, until those claims leave.
    end_reasons: HashMap<ClaimId, Error>,
}

impl<K, L> Default for LockTable<K, L> {
    fn default() -> Self {
        Self { queues: HashMap::new(), key_of: HashMap::new(), end_reasons: HashMap::new() }
    }
}

impl<K: Clone + Eq + Hash, L: Session> LockTable<K, L> {
    /// A claim stands in the queue from now on, or is refused.
    pub fn join(&mut self, claim: &Claim, key: K, now: Moment) -> Joined<K, L> {
        if self.key_of.contains_key(&claim.id) {
            return Joined::Known;
        }
        let queue = self.queues.entry(key.clone()).or_default();
        if let Some(current) = queue.other_capacity(claim) {
            return Joined::Refused(Refusal::Capacity { current });
        }
        if queue.entries.len() >= QUEUE_CLAIMS_MAX {
            return Joined::Refused(Refusal::QueueFull { max: QUEUE_CLAIMS_MAX as u32 });
        }
        let idle = matches!(queue.activity, Activity::Idle);
        let alone = idle && queue.entries.is_empty();
        // A writer elsewhere who has kept out others may be gone: the server is asked anew.
        let admitted = idle
            && queue.is_shared()
            && is_reader(claim)
            && queue.entries.back().is_some_and(|last| last.token().is_some());
        queue.entries.push_back(Entry {
            claim: claim.clone(),
            state: if alone || admitted { State::Asking } else { State::Waiting },
            joined: now,
            due: now + claim.waiting_ttl(),
            stays: false,
            is_try: false,
            revoked: false,
        });
        self.key_of.insert(claim.id, key.clone());
        if alone {
            queue.activity = Activity::Asking(Vec::new());
            let requester = Requester { id: claim.id, shared: is_reader(claim), ttl: claim.ttl };
            Joined::Act(Command::Take { key, claim: requester, after: queue.grip.take() })
        } else if admitted {
            queue.activity = Activity::Asking(Vec::new());
            Joined::Act(Command::Admit { key, claims: Batch::from([claim.id]) })
        } else {
            Joined::Queued
        }
    }

    /// Like [`join`](Self::join), for a claim that must not wait in the queue. If the answer depends on the activity in progress,
    /// `Err` resolves when that has ended.
    pub(super) fn try_claim(
        &mut self,
        claim: &Claim,
        key: &K,
        now: Moment,
    ) -> Result<Joined<K, L>, oneshot::Receiver<()>> {
        if !self.key_of.contains_key(&claim.id)
            && let Some(queue) =
                self.queues.get_mut(key).filter(|queue| queue.other_capacity(claim).is_none())
        {
            if queue.blocks(claim) {
                return Ok(Joined::Refused(Refusal::Busy));
            }
            if let Some(ended) = queue.activity.subscribe() {
                return Err(ended);
            }
        }
        let joined = self.join(claim, key.clone(), now);
        if matches!(joined, Joined::Act(_))
            && let Some(entry) = self.queues.get_mut(key).and_then(|queue| queue.entries.back_mut())
        {
            entry.is_try = true;
        }
        Ok(joined)
    }

    /// Cancels the wait in the server, if that is only for this claim. The claim is still granted if the server was faster.
    /// Returns a receiver that resolves when the wait has ended.
    pub(super) fn cancel_wait(&mut self, id: ClaimId) -> Option<oneshot::Receiver<()>> {
        let queue = self.queues.get_mut(self.key_of.get(&id)?)?;
        if queue.entries.len() > 1 || !matches!(queue.activity, Activity::Pursuing(..)) {
            return None;
        }
        queue.find(id)?.stays = false;
        queue.activity.subscribe()
    }

    /// If a claim may come to hold with those before it, and a request for these is under way: what resolves at its end.
    pub fn soon(&mut self, id: ClaimId) -> Option<oneshot::Receiver<()>> {
        let queue = self.queues.get_mut(self.key_of.get(&id)?)?;
        let Activity::Asking(_) = queue.activity else { return None };
        let mut readers = queue.entries.iter().take_while(|entry| is_reader(&entry.claim));
        let waits = readers.find(|entry| entry.claim.id == id)?.token().is_none();
        waits.then(|| queue.activity.subscribe())?
    }

    /// If a request for this claim is in flight: a receiver that resolves when that request ends.
    pub(super) fn in_flight(&mut self, id: ClaimId) -> Option<oneshot::Receiver<()>> {
        let queue = self.queues.get_mut(self.key_of.get(&id)?)?;
        let asking = queue.find(id)?.state == State::Asking;
        asking.then(|| queue.activity.subscribe())?
    }

    /// What is to be done next for a key, if nobody does anything yet.
    pub fn next(&mut self, key: &K) -> Option<Command<K, L>> {
        let Slot::Occupied(mut slot) = self.queues.entry(key.clone()) else { return None };
        let queue = slot.get_mut();
        match &queue.activity {
            Activity::Idle => {}
            Activity::Asking(_) => return None,
            Activity::Pursuing(pursuit, _) => {
                if !queue.wants(pursuit) {
                    pursuit.over.notify_one();
                }
                return None;
            }
        }
        let holders = queue.entries.iter().take_while(|entry| entry.token().is_some()).count();
        if holders > 0 {
            let open = queue.is_shared() && !queue.closed;
            let readers =
                queue.entries.iter_mut().skip(holders).take_while(|next| open && is_reader(&next.claim));
            let claims: Batch<ClaimId> = readers
                .map(|reader| {
                    reader.state = State::Asking;
                    reader.claim.id
                })
                .collect();
            return (!claims.is_empty()).then(|| {
                queue.activity = Activity::Asking(Vec::new());
                Command::Admit { key: key.clone(), claims }
            });
        }
        let stays = queue.entries.iter().any(|entry| entry.stays);
        let Some(first) = queue.entries.front_mut() else {
            return slot.remove().grip.map(|grip| Command::LetGo { key: key.clone(), grip });
        };
        if queue.grip.is_some() {
            first.state = State::Asking;
            queue.activity = Activity::Asking(Vec::new());
            return Some(Command::Take {
                key: key.clone(),
                claim: first.requester(),
                after: queue.grip.take(),
            });
        }
        stays.then(|| {
            let pursuit = Arc::new(PendingWait { shared: is_reader(&first.claim), over: Notify::new() });
            queue.activity = Activity::Pursuing(Arc::clone(&pursuit), Vec::new());
            Command::Pursue { key: key.clone(), pursuit }
        })
    }

    /// Records the result of a [`Command::Take`], and returns the owner's hint if the claim is now held. `first` says that the
    /// request was the claim's own `join`, whose failure removes the claim.
    pub fn taken(&mut self, key: &K, id: ClaimId, first: bool, taken: Taken<L>, now: Moment) -> Option<Hint> {
        let busy = matches!(taken, Taken::Busy);
        let queue = self.queues.get_mut(key)?;
        if let Activity::Asking(subscribers) = std::mem::replace(&mut queue.activity, Activity::Idle)
            && busy
        {
            // A subscriber may be gone.
            subscribers.into_iter().for_each(|subscriber| _ = subscriber.send(()));
        }
        if let Taken::Had(grip, token) = taken
            && !grip.link.is_over()
        {
            queue.grip = Some(grip);
            queue.closed = false;
            return self.hold(key, id, token, now);
        }
        if first && !busy {
            self.remove(id);
        } else {
            self.keep_out(key, id);
        }
        None
    }

    /// Makes a claim wait that the server has refused, or removes it if it is a try.
    fn keep_out(&mut self, key: &K, id: ClaimId) {
        match self.queues.get_mut(key).and_then(|queue| queue.find(id)) {
            Some(entry) if !entry.is_try => entry.state = State::Waiting,
            _ => self.remove(id),
        }
    }

    /// A [`Command::Admit`] is done, with these tokens; what the owners of those are to be told who hold now.
    pub fn admitted(
        &mut self,
        key: &K,
        asked: &[(ClaimId, Option<Token>)],
        now: Moment,
    ) -> Vec<(ClaimId, Hint)> {
        let Some(queue) = self.queues.get_mut(key) else { return Vec::new() };
        queue.activity = Activity::Idle;
        // What they read under may have been lost meanwhile.
        let holds = queue.grip.as_ref().is_some_and(|grip| grip.shared && !grip.link.is_over());
        // Those that hold are the first in the queue: nobody is let in behind one who is kept out.
        let admitted = asked.iter().take_while(|(_, token)| holds && token.is_some()).count();
        let (admitted, kept_out) = asked.split_at(admitted);
        queue.closed = !kept_out.is_empty();
        for (id, _) in kept_out {
            self.keep_out(key, *id);
        }
        admitted.iter().filter_map(|&(id, token)| Some((id, self.hold(key, id, token?, now)?))).collect()
    }

    /// Who waited in the server has got the key; if nobody wants it, it is given back.
    pub fn caught(
        &mut self,
        key: &K,
        pursuit: &Arc<PendingWait>,
        (grip, token): (HeldLock<L>, Token),
        now: Moment,
    ) -> Result<Option<(ClaimId, Hint)>, HeldLock<L>> {
        let Some(queue) = self.queues.get_mut(key) else { return Err(grip) };
        if grip.link.is_over() || !queue.can_use(pursuit) {
            return Err(grip);
        }
        queue.activity = Activity::Idle;
        queue.closed = false;
        queue.grip = Some(grip);
        let Some(id) = queue.entries.front().map(|first| first.claim.id) else { return Ok(None) };
        Ok(self.hold(key, id, token, now).map(|hint| (id, hint)))
    }

    /// Whether a pending wait is still after what somebody waits for.
    pub fn is_wanted(&self, key: &K, pursuit: &PendingWait) -> bool {
        self.queues.get(key).is_some_and(|queue| queue.wants(pursuit))
    }

    /// A pending wait has ended without the key.
    pub fn abandoned(&mut self, key: &K) {
        if let Some(queue) = self.queues.get_mut(key) {
            queue.activity = Activity::Idle;
        }
    }

    /// A claim holds from now on: what its owner is to be told.
    fn hold(&mut self, key: &K, id: ClaimId, token: Token, now: Moment) -> Option<Hint> {
        let queue = self.queues.get_mut(key)?;
        let entry = queue.entries.iter_mut().find(|entry| entry.claim.id == id)?;
        if entry.due <= now {
            self.remove(id);
            return None;
        }
        entry.state = State::Held(token);
        let (grip, left) = (queue.grip.as_ref()?, entry.due.since(now));
        // Under the deadline of its last renewal, unless the session may end before that.
        Some(if grip.link.left(now) >= left { Hint::Held(token) } else { Hint::Look })
    }

    /// How a claim stands that is alive.
    pub fn stand(&self, id: ClaimId, now: Moment) -> Option<Status<L>> {
        let queue = self.queues.get(self.key_of.get(&id)?)?;
        let entry = queue.entries.iter().find(|entry| entry.claim.id == id)?;
        if entry.due <= now || entry.revoked {
            return None;
        }
        match (entry.state, &queue.grip) {
            (State::Held(token), Some(grip)) => Some(Status::Held(token, Arc::clone(&grip.link))),
            (State::Held(_), None) | (State::Asking, _) => Some(Status::Asking),
            (State::Waiting, _) => Some(Status::Waiting(queue.ahead(id))),
        }
    }

    /// A claim's owner is heard of: it lives on, and if it waits, it stays. Its key.
    pub fn renew(&mut self, id: ClaimId, ttl: Duration, now: Moment) -> Option<K> {
        let key = self.key_of.get(&id)?.clone();
        let queue = self.queues.get_mut(&key)?;
        // Whoever waited elsewhere to write may have gone: readers ask again.
        queue.closed &= queue.find(id)?.token().is_some();
        let entry = queue.find(id)?;
        let ttl = if entry.token().is_some() { ttl } else { ttl.min(WAITING_TTL_MAX) };
        entry.due = entry.due.max(now + ttl);
        entry.stays = true;
        Some(key)
    }

    /// The same for one that has just come to hold, at its `join`.
    pub fn renew_if_held(&mut self, id: ClaimId, ttl: Duration, now: Moment) {
        let Some(key) = self.key_of.get(&id) else { return };
        let entry = self.queues.get_mut(key).and_then(|queue| queue.find(id));
        if let Some(entry) = entry.filter(|entry| entry.token().is_some()) {
            entry.due = entry.due.max(now + ttl);
        }
    }

    /// A claim's owner waits for it. Its key.
    pub fn stay(&mut self, id: ClaimId) -> Option<K> {
        let key = self.key_of.get(&id)?.clone();
        self.queues.get_mut(&key)?.find(id)?.stays = true;
        Some(key)
    }

    /// Ends a claim; its key, and whether it held.
    pub fn leave(&mut self, id: ClaimId, manner: Manner) -> Option<(K, bool)> {
        self.end_reasons.remove(&id);
        let key = self.key_of.get(&id)?.clone();
        let entry = self.queues.get_mut(&key)?.find(id)?;
        let held = entry.token().is_some();
        if manner == Manner::Revoke {
            entry.revoked = true;
        } else {
            self.remove(id);
        }
        Some((key, held))
    }

    fn remove(&mut self, id: ClaimId) {
        let Some(queue) = self.key_of.remove(&id).and_then(|key| self.queues.get_mut(&key)) else { return };
        queue.entries.retain(|entry| entry.claim.id != id);
    }

    /// Removes the dead; their keys.
    pub fn bury_dead(&mut self, now: Moment) -> Vec<K> {
        self.remove_all(|_, entry| entry.due <= now)
    }

    /// Removes those whose session is over; their keys.
    pub fn bury_lost(&mut self) -> Vec<K> {
        for queue in self.queues.values() {
            let ended = queue.grip.as_ref().filter(|grip| grip.link.is_over());
            let Some(reason) = ended.and_then(|grip| grip.link.end_reason()) else { continue };
            let holders = queue.entries.iter().filter(|entry| entry.token().is_some());
            self.end_reasons.extend(holders.map(|holder| (holder.claim.id, reason.clone())));
        }
        let lost = self.remove_all(|queue, entry| {
            entry.token().is_some() && queue.as_ref().is_none_or(|grip| grip.link.is_over())
        });
        for key in &lost {
            if let Some(queue) = self.queues.get_mut(key) {
                queue.grip = None;
            }
        }
        lost
    }

    /// Why the session that held this claim ended.
    pub(super) fn end_reason(&self, id: ClaimId) -> Option<Error> {
        self.end_reasons.get(&id).cloned()
    }

    fn remove_all(&mut self, goes: impl Fn(&Option<HeldLock<L>>, &Entry) -> bool) -> Vec<K> {
        let mut keys = Vec::new();
        for (key, queue) in &mut self.queues {
            let before = queue.entries.len();
            let (grip, key_of) = (&queue.grip, &mut self.key_of);
            queue.entries.retain(|entry| {
                let goes = goes(grip, entry);
                if goes {
                    key_of.remove(&entry.claim.id);
                }
                !goes
            });
            if queue.entries.len() < before {
                keys.push(key.clone());
            }
        }
        keys
    }

    /// When the next one is due.
    pub fn next_due(&self) -> Moment {
        let due = self.queues.values().flat_map(|queue| &queue.entries).map(|entry| entry.due);
        due.min().unwrap_or(Moment::NEVER)
    }

    /// The claims as an onlooker sees them, by name.
    pub fn view(&self, prefix: &str, now: Moment) -> Vec<(K, QueueView)> {
        let mut queues: Vec<(K, QueueView)> = Vec::new();
        for (key, queue) in &self.queues {
            let mut by_name: HashMap<Name, QueueView> = HashMap::new();
            let alive = queue.entries.iter().filter(|entry| entry.due > now);
            for entry in alive.filter(|entry| entry.claim.name.as_str().starts_with(prefix)) {
                let name = &entry.claim.name;
                let queue = by_name.entry(name.clone()).or_insert_with(|| QueueView {
                    name: name.clone(),
                    capacity: entry.claim.capacity,
                    claims: Vec::new(),
                });
                queue.claims.push(ClaimView {
                    id: entry.claim.id,
                    weight: entry.claim.weight,
                    token: entry.token(),
                    age: now.since(entry.joined),
                    ttl_left: entry.due.since(now),
                    revoked: entry.revoked,
                    meta: entry.claim.meta.clone(),
                });
            }
            queues.extend(by_name.into_values().map(|queue| (key.clone(), queue)));
        }
        queues
    }
}

pub(super) fn is_reader(claim: &Claim) -> bool {
    claim.weight < claim.capacity
}

#[cfg(test)]
mod tests;
