//! The client's lock table: for each key, the lock held in the server and the claims that hold or wait for it. Session
//! locks are re-entrant, so this table is what makes the claims of one client exclude each other.
//!
//! For each key, it maintains these invariants:
//!
//! - The holders are a prefix of the queue: either one writer, or any number of readers.
//! - At most one acquisition is in progress. While there are holders, it can only add readers to a shared lock.
//! - The [`HeldLock`] is given up only when no holder remains.
//!
//! It does no I/O and reads no clock. Work for the server is returned as a [`Command`]. After a change to a key's
//! claims, call [`LockTable::next`].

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

/// A lock that one of this client's sessions holds in the server.
pub struct HeldLock<L> {
    /// The session that holds the lock.
    pub link: Arc<L>,
    /// Whether the lock is in shared mode.
    pub shared: bool,
    /// The session's permit from the pool of sessions for blocking waits; `None` if the main session holds the lock.
    pub seat: Option<OwnedSemaphorePermit>,
}

/// A request that the caller must send to the server.
pub enum Command<K, L> {
    /// Tries to lock a key without waiting. Report the result to [`LockTable::taken`].
    Take {
        /// The key to lock.
        key: K,
        /// The claim that needs it.
        claim: Requester,
        /// The previous holder's lock. It is unlocked before the key is requested again, so that other clients' waiters are
        /// not starved.
        after: Option<HeldLock<L>>,
    },
    /// Draws tokens for further readers. Report the result to [`LockTable::admitted`].
    Admit {
        /// The key, which this client holds in shared mode.
        key: K,
        /// The readers, in queue order.
        claims: Batch<ClaimId>,
    },
    /// Unlocks a key.
    LetGo {
        /// The key to unlock.
        key: K,
        /// The session and the mode in which it is held.
        grip: HeldLock<L>,
    },
    /// Waits for a key in the server. Report the result to [`LockTable::caught`] or [`LockTable::abandoned`].
    Pursue {
        /// The key to wait for.
        key: K,
        /// The wait's mode and cancellation signal.
        pursuit: Arc<PendingWait>,
    },
}

/// The claim on whose behalf a key is requested.
#[derive(Clone, Copy, Debug)]
pub struct Requester {
    /// The claim's id.
    pub id: ClaimId,
    /// Whether the claim is a reader.
    pub shared: bool,
    /// The claim's TTL, which the session's idle timeout must cover.
    pub ttl: Duration,
}

/// A blocking wait for a key in the server.
#[derive(Debug)]
pub struct PendingWait {
    /// Whether the wait is for a shared lock.
    pub shared: bool,
    /// Notified to cancel the wait.
    pub over: Notify,
}

/// The operation in progress on a key.
enum Activity {
    Idle,
    /// A request is in flight.
    Asking(Subscribers),
    /// A session is blocked in the server, waiting for the key. Subscribing to the end of this wait cancels it.
    Blocking(Arc<PendingWait>, Subscribers),
}

/// The tasks that wait for the end of an [`Activity`]. Each receives `Ok` if the server refused the key because it is busy.
/// After any other result, the senders are dropped.
type Subscribers = Vec<oneshot::Sender<()>>;

impl Activity {
    /// A receiver that resolves when the activity ends; `None` if there is no activity.
    fn subscribe(&mut self) -> Option<oneshot::Receiver<()>> {
        let subscribers = match self {
            Self::Idle => return None,
            Self::Asking(subscribers) => subscribers,
            Self::Blocking(wait, subscribers) => {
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

/// A claim in a key's queue.
struct Entry {
    claim: Claim,
    state: State,
    joined: Moment,
    /// When the claim expires unless it is renewed.
    deadline: Moment,
    /// Whether `watch` or `refresh` has been called for the claim. Only then is a wait in the server started for it.
    is_awaited: bool,
    /// Whether the claim is removed, instead of queued, if the key is busy.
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

/// This client's claims on one key, holders first.
struct Queue<L> {
    entries: VecDeque<Entry>,
    lock: Option<HeldLock<L>>,
    activity: Activity,
    /// Whether the last attempt to admit further readers failed, usually because another client's writer is waiting. The
    /// attempt is not repeated until a waiter is renewed.
    readers_blocked: bool,
}

impl<L> Default for Queue<L> {
    fn default() -> Self {
        Self { entries: VecDeque::new(), lock: None, activity: Activity::Idle, readers_blocked: false }
    }
}

impl<L> Queue<L> {
    fn is_shared(&self) -> bool {
        self.lock.as_ref().is_some_and(|lock| lock.shared)
    }

    /// Whether the claim at the head of the queue is waiting, and needs the same mode (shared or exclusive) as
    /// `pending`.
    fn can_use(&self, pending: &PendingWait) -> bool {
        let first = self.entries.front().filter(|first| first.state == State::Waiting);
        first.is_some_and(|first| is_reader(&first.claim) == pending.shared)
    }

    /// Whether this wait should continue: it has not been cancelled, the first claim can use its lock, and a task awaits one
    /// of the claims.
    fn wants(&self, pending: &PendingWait) -> bool {
        let is_cancelled =
            matches!(&self.activity, Activity::Blocking(_, subscribers) if !subscribers.is_empty());
        !is_cancelled && self.can_use(pending) && self.entries.iter().any(|entry| entry.is_awaited)
    }

    /// Whether this client's own claims block a new claim, regardless of the result of any request in flight.
    fn blocks(&self, claim: &Claim) -> bool {
        let is_asking = matches!(self.activity, Activity::Asking(_));
        self.entries.iter().any(|entry| {
            let both_read = is_reader(claim) && is_reader(&entry.claim);
            match entry.state {
                State::Asking => false,
                State::Held(_) => !both_read,
                // A reader that is waiting only because a request is in flight may be admitted next, so it does not block a
                // new reader.
                State::Waiting => !(both_read && is_asking),
            }
        })
    }

    /// The capacity of the claims in the queue, if it differs from this claim's.
    fn other_capacity(&self, claim: &Claim) -> Option<u32> {
        self.entries.front().map(|first| first.claim.capacity).filter(|&current| current != claim.capacity)
    }

    fn find(&mut self, id: ClaimId) -> Option<&mut Entry> {
        self.entries.iter_mut().find(|entry| entry.claim.id == id)
    }

    fn ahead(&self, id: ClaimId) -> u32 {
        let ahead = self.entries.iter().position(|entry| entry.claim.id == id).unwrap_or(self.entries.len());
        // If the head of this client's queue is waiting, another client has the key, and counts as one claim ahead.
        let elsewhere = self.entries.front().is_none_or(|first| first.state == State::Waiting);
        (ahead + usize::from(elsewhere)) as u32
    }
}

/// The result of [`LockTable::join`].
pub enum Joined<K, L> {
    /// The claim was added, and this command decides whether it is granted.
    Act(Command<K, L>),
    /// The claim was added as a waiter.
    Queued,
    /// The claim was not added.
    Refused(Refusal),
    /// The claim was already in the table.
    Known,
}

/// The state of a live claim.
pub enum Status<L> {
    /// The claim is held through this session.
    Held(Token, Arc<L>),
    /// The claim is waiting behind this many others.
    Waiting(u32),
    /// A request for the claim is in flight.
    Asking,
}

/// The result of a [`Command::Take`].
pub enum Taken<L> {
    /// The key was acquired.
    Had(HeldLock<L>, Token),
    /// The server refused the key because of another session.
    Busy,
    /// The request failed.
    Failed,
}

/// All claims of one client. `K` is the server's key for a lock, and `L` is its session type.
pub struct LockTable<K, L> {
    queues: HashMap<K, Queue<L>>,
    key_of: HashMap<ClaimId, K>,
    /// For each claim that was lost with its session, the error that ended the session. Kept until the claim leaves.
    end_reasons: HashMap<ClaimId, Error>,
}

impl<K, L> Default for LockTable<K, L> {
    fn default() -> Self {
        Self { queues: HashMap::new(), key_of: HashMap::new(), end_reasons: HashMap::new() }
    }
}

impl<K: Clone + Eq + Hash, L: Session> LockTable<K, L> {
    /// Appends a claim to its key's queue, unless it is already there or is refused.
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
        let uncontended = idle && queue.entries.is_empty();
        // `readers_blocked` is ignored, because the writer that blocked earlier readers may have left.
        let admitted = idle
            && queue.is_shared()
            && is_reader(claim)
            && queue.entries.back().is_some_and(|last| last.token().is_some());
        queue.entries.push_back(Entry {
            claim: claim.clone(),
            state: if uncontended || admitted { State::Asking } else { State::Waiting },
            joined: now,
            deadline: now + claim.waiting_ttl(),
            is_awaited: false,
            is_try: false,
            revoked: false,
        });
        self.key_of.insert(claim.id, key.clone());
        if uncontended {
            queue.activity = Activity::Asking(Vec::new());
            let requester = Requester { id: claim.id, shared: is_reader(claim), ttl: claim.ttl };
            Joined::Act(Command::Take { key, claim: requester, after: queue.lock.take() })
        } else if admitted {
            queue.activity = Activity::Asking(Vec::new());
            Joined::Act(Command::Admit { key, claims: Batch::from([claim.id]) })
        } else {
            Joined::Queued
        }
    }

    /// Like [`join`](Self::join), for a claim that must not wait in the queue. If the answer depends on the activity in
    /// progress, returns `Err` with a receiver that resolves when the activity ends.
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

    /// Cancels the wait in the server, if this is the key's only claim. If the server grants the key before the
    /// cancellation arrives, the claim keeps it. Returns a receiver that resolves when the wait has ended.
    pub(super) fn cancel_wait(&mut self, id: ClaimId) -> Option<oneshot::Receiver<()>> {
        let queue = self.queues.get_mut(self.key_of.get(&id)?)?;
        if queue.entries.len() > 1 || !matches!(queue.activity, Activity::Blocking(..)) {
            return None;
        }
        queue.find(id)?.is_awaited = false;
        queue.activity.subscribe()
    }

    /// Lets a reader wait for its admission. If the claim is a waiting reader with only readers ahead, and a request for its
    /// key is in flight, returns a receiver that resolves when that request ends.
    pub fn soon(&mut self, id: ClaimId) -> Option<oneshot::Receiver<()>> {
        let queue = self.queues.get_mut(self.key_of.get(&id)?)?;
        let Activity::Asking(_) = queue.activity else { return None };
        let mut readers = queue.entries.iter().take_while(|entry| is_reader(&entry.claim));
        let waits = readers.find(|entry| entry.claim.id == id)?.token().is_none();
        waits.then(|| queue.activity.subscribe())?
    }

    /// If a request for this claim is in flight, returns a receiver that resolves when that request ends.
    pub(super) fn in_flight(&mut self, id: ClaimId) -> Option<oneshot::Receiver<()>> {
        let queue = self.queues.get_mut(self.key_of.get(&id)?)?;
        let asking = queue.find(id)?.state == State::Asking;
        asking.then(|| queue.activity.subscribe())?
    }

    /// Returns the next command for a key, unless one is in progress. Also cancels a wait that no claim needs.
    pub fn next(&mut self, key: &K) -> Option<Command<K, L>> {
        let Slot::Occupied(mut slot) = self.queues.entry(key.clone()) else { return None };
        let queue = slot.get_mut();
        match &queue.activity {
            Activity::Idle => {}
            Activity::Asking(_) => return None,
            Activity::Blocking(pending, _) => {
                if !queue.wants(pending) {
                    pending.over.notify_one();
                }
                return None;
            }
        }
        let holders = queue.entries.iter().take_while(|entry| entry.token().is_some()).count();
        if holders > 0 {
            let open = queue.is_shared() && !queue.readers_blocked;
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
        let is_awaited = queue.entries.iter().any(|entry| entry.is_awaited);
        let Some(first) = queue.entries.front_mut() else {
            return slot.remove().lock.map(|lock| Command::LetGo { key: key.clone(), grip: lock });
        };
        if queue.lock.is_some() {
            first.state = State::Asking;
            queue.activity = Activity::Asking(Vec::new());
            return Some(Command::Take {
                key: key.clone(),
                claim: first.requester(),
                after: queue.lock.take(),
            });
        }
        is_awaited.then(|| {
            let pending = Arc::new(PendingWait { shared: is_reader(&first.claim), over: Notify::new() });
            queue.activity = Activity::Blocking(Arc::clone(&pending), Vec::new());
            Command::Pursue { key: key.clone(), pursuit: pending }
        })
    }

    /// Records the result of a [`Command::Take`]. If the claim is now held, returns the notification for the task that
    /// is waiting for it. `first` is `true` if the claim's own `join` sent the request; in that case, a failed request
    /// removes the claim instead of leaving it queued.
    pub fn taken(&mut self, key: &K, id: ClaimId, first: bool, taken: Taken<L>, now: Moment) -> Option<Hint> {
        let busy = matches!(taken, Taken::Busy);
        let queue = self.queues.get_mut(key)?;
        if let Activity::Asking(subscribers) = std::mem::replace(&mut queue.activity, Activity::Idle)
            && busy
        {
            // A subscriber may have dropped its receiver.
            subscribers.into_iter().for_each(|subscriber| _ = subscriber.send(()));
        }
        if let Taken::Had(lock, token) = taken
            && !lock.link.is_over()
        {
            queue.lock = Some(lock);
            queue.readers_blocked = false;
            return self.grant(key, id, token, now);
        }
        if first && !busy {
            self.remove(id);
        } else {
            self.queue_or_remove(key, id);
        }
        None
    }

    /// Queues a claim that did not get the key, or removes it if it is a try.
    fn queue_or_remove(&mut self, key: &K, id: ClaimId) {
        match self.queues.get_mut(key).and_then(|queue| queue.find(id)) {
            Some(entry) if !entry.is_try => entry.state = State::Waiting,
            _ => self.remove(id),
        }
    }

    /// Records the result of a [`Command::Admit`]: each reader's token, or `None` if it was not admitted. Returns
    /// notifications for the new holders.
    pub fn admitted(
        &mut self,
        key: &K,
        asked: &[(ClaimId, Option<Token>)],
        now: Moment,
    ) -> Vec<(ClaimId, Hint)> {
        let Some(queue) = self.queues.get_mut(key) else { return Vec::new() };
        queue.activity = Activity::Idle;
        // The session with the shared lock may have ended during the request.
        let holds = queue.lock.as_ref().is_some_and(|lock| lock.shared && !lock.link.is_over());
        // Stop at the first refusal, because the holders must remain a prefix of the queue.
        let admitted = asked.iter().take_while(|(_, token)| holds && token.is_some()).count();
        let (admitted, refused) = asked.split_at(admitted);
        queue.readers_blocked = !refused.is_empty();
        for (id, _) in refused {
            self.queue_or_remove(key, *id);
        }
        admitted.iter().filter_map(|&(id, token)| Some((id, self.grant(key, id, token?, now)?))).collect()
    }

    /// Records that a wait has acquired the key, and returns the notification for the new holder.
    ///
    /// # Errors
    /// Returns the lock if its session has ended, or if no claim at the head of the queue is waiting for it in this
    /// mode. The caller must release the lock.
    pub fn caught(
        &mut self,
        key: &K,
        pending: &Arc<PendingWait>,
        (lock, token): (HeldLock<L>, Token),
        now: Moment,
    ) -> Result<Option<(ClaimId, Hint)>, HeldLock<L>> {
        let Some(queue) = self.queues.get_mut(key) else { return Err(lock) };
        if lock.link.is_over() || !queue.can_use(pending) {
            return Err(lock);
        }
        queue.activity = Activity::Idle;
        queue.readers_blocked = false;
        queue.lock = Some(lock);
        let Some(id) = queue.entries.front().map(|first| first.claim.id) else { return Ok(None) };
        Ok(self.grant(key, id, token, now).map(|hint| (id, hint)))
    }

    /// Whether a claim still needs this wait.
    pub fn is_wanted(&self, key: &K, pending: &PendingWait) -> bool {
        self.queues.get(key).is_some_and(|queue| queue.wants(pending))
    }

    /// Records that a wait has ended without the key.
    pub fn abandoned(&mut self, key: &K) {
        if let Some(queue) = self.queues.get_mut(key) {
            queue.activity = Activity::Idle;
        }
    }

    /// Grants a claim unless it has expired, and returns the notification for its owner.
    fn grant(&mut self, key: &K, id: ClaimId, token: Token, now: Moment) -> Option<Hint> {
        let queue = self.queues.get_mut(key)?;
        let entry = queue.entries.iter_mut().find(|entry| entry.claim.id == id)?;
        if entry.deadline <= now {
            self.remove(id);
            return None;
        }
        entry.state = State::Held(token);
        let (lock, left) = (queue.lock.as_ref()?, entry.deadline.since(now));
        // After `Hint::Held`, the new holder relies on the deadline of its last renewal. If the session could time out
        // before that deadline, `Hint::Look` makes the holder refresh its claim instead.
        Some(if lock.link.left(now) >= left { Hint::Held(token) } else { Hint::Look })
    }

    /// The state of a claim; `None` if it is unknown, expired or revoked.
    pub fn stand(&self, id: ClaimId, now: Moment) -> Option<Status<L>> {
        let queue = self.queues.get(self.key_of.get(&id)?)?;
        let entry = queue.entries.iter().find(|entry| entry.claim.id == id)?;
        if entry.deadline <= now || entry.revoked {
            return None;
        }
        match (entry.state, &queue.lock) {
            (State::Held(token), Some(lock)) => Some(Status::Held(token, Arc::clone(&lock.link))),
            (State::Held(_), None) | (State::Asking, _) => Some(Status::Asking),
            (State::Waiting, _) => Some(Status::Waiting(queue.ahead(id))),
        }
    }

    /// Extends a claim's deadline, records that its owner is [waiting](Self::stay), and returns its key. The caller
    /// must first check with [`stand`](Self::stand) that the claim is live.
    pub fn renew(&mut self, id: ClaimId, ttl: Duration, now: Moment) -> Option<K> {
        let key = self.key_of.get(&id)?.clone();
        let queue = self.queues.get_mut(&key)?;
        // Renewing a waiter retries the admission of readers, because the blocking writer may have left.
        queue.readers_blocked &= queue.find(id)?.token().is_some();
        let entry = queue.find(id)?;
        let ttl = if entry.token().is_some() { ttl } else { ttl.min(WAITING_TTL_MAX) };
        entry.deadline = entry.deadline.max(now + ttl);
        entry.is_awaited = true;
        Some(key)
    }

    /// Extends a held claim's deadline to the full TTL. [`join`](Self::join) sets only a waiter's TTL.
    pub fn renew_if_held(&mut self, id: ClaimId, ttl: Duration, now: Moment) {
        let Some(key) = self.key_of.get(&id) else { return };
        let entry = self.queues.get_mut(key).and_then(|queue| queue.find(id));
        if let Some(entry) = entry.filter(|entry| entry.token().is_some()) {
            entry.deadline = entry.deadline.max(now + ttl);
        }
    }

    /// Records that a task is waiting for this claim's grant, so that [`next`](Self::next) may start a blocking wait in
    /// the server. Returns the claim's key.
    pub fn stay(&mut self, id: ClaimId) -> Option<K> {
        let key = self.key_of.get(&id)?.clone();
        self.queues.get_mut(&key)?.find(id)?.is_awaited = true;
        Some(key)
    }

    /// Ends a claim, and returns its key and whether it was held. A revoked claim stays until it expires, because its
    /// owner still relies on the lease.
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

    /// Removes expired claims, and returns the affected keys.
    pub fn bury_dead(&mut self, now: Moment) -> Vec<K> {
        self.remove_all(|_, entry| entry.deadline <= now)
    }

    /// Removes the holders whose sessions have ended, and returns the affected keys.
    pub fn bury_lost(&mut self) -> Vec<K> {
        for queue in self.queues.values() {
            let ended = queue.lock.as_ref().filter(|lock| lock.link.is_over());
            let Some(reason) = ended.and_then(|lock| lock.link.end_reason()) else { continue };
            let holders = queue.entries.iter().filter(|entry| entry.token().is_some());
            self.end_reasons.extend(holders.map(|holder| (holder.claim.id, reason.clone())));
        }
        let lost = self.remove_all(|queue, entry| {
            entry.token().is_some() && queue.as_ref().is_none_or(|lock| lock.link.is_over())
        });
        for key in &lost {
            if let Some(queue) = self.queues.get_mut(key) {
                queue.lock = None;
            }
        }
        lost
    }

    /// Why the session that held this claim ended.
    pub(super) fn end_reason(&self, id: ClaimId) -> Option<Error> {
        self.end_reasons.get(&id).cloned()
    }

    fn remove_all(&mut self, should_remove: impl Fn(&Option<HeldLock<L>>, &Entry) -> bool) -> Vec<K> {
        let mut keys = Vec::new();
        for (key, queue) in &mut self.queues {
            let before = queue.entries.len();
            let (lock, key_of) = (&queue.lock, &mut self.key_of);
            queue.entries.retain(|entry| {
                let should_remove = should_remove(lock, entry);
                if should_remove {
                    key_of.remove(&entry.claim.id);
                }
                !should_remove
            });
            if queue.entries.len() < before {
                keys.push(key.clone());
            }
        }
        keys
    }

    /// When the next claim expires.
    pub fn next_due(&self) -> Moment {
        let deadline = self.queues.values().flat_map(|queue| &queue.entries).map(|entry| entry.deadline);
        deadline.min().unwrap_or(Moment::NEVER)
    }

    /// The live claims on locks whose names start with `prefix`, as `inspect` shows them.
    pub fn view(&self, prefix: &str, now: Moment) -> Vec<(K, QueueView)> {
        let mut queues: Vec<(K, QueueView)> = Vec::new();
        for (key, queue) in &self.queues {
            let mut by_name: HashMap<Name, QueueView> = HashMap::new();
            let alive = queue.entries.iter().filter(|entry| entry.deadline > now);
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
                    ttl_left: entry.deadline.since(now),
                    revoked: entry.revoked,
                    minimum_hold: false,
                    is_overdue: false,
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
