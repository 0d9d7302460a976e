//! Plans the transactions that remove claims and admit waiters. Planning does no I/O.
//!
//! A plan is made from a [`View`] that may be outdated when Consul applies it. That is safe for two reasons. Claims join at the end
//! of a queue, so a waiter that fits in an old view still fits. And each key that a plan changes is checked against its index in the view.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leasehold_core::kit::ordered::Key;
use leasehold_core::{ClaimId, Name};

use crate::schema::keys::Keys;
use crate::schema::record::Record;
use crate::wire::view::{Leaving, Lock, Position, QueueKey, View, fitting, key};
use crate::wire::{LOCK_FLAGS, Op};

/// The most waiters that one transaction admits. Each waiter takes up to four of the transaction's 64 operations.
const ADMISSIONS_MAX: usize = 12;

/// The most successors that a handoff lists in its notification. Each makes the notification longer, but saves one
/// later handoff from reading the whole queue.
const SUCCESSORS_MAX: usize = 32;

/// A waiter's queue key, without the queue's prefix, and that key's create index.
pub(crate) type Successor = (String, u64);

/// The notifications to send, by session: the claims that are admitted or gone.
pub(crate) type Notifications = BTreeMap<Arc<str>, Vec<Key>>;

/// One transaction, and its effects.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The checks and writes, without the notifications.
    pub(crate) ops: Vec<Op>,
    /// Whether the transaction must wait while the [pause key](Keys::pause) exists.
    pub(crate) obeys_pause: bool,
    /// Whether the transaction deletes the pause key.
    pub(crate) ends_pause: bool,
    /// The reads that end the transaction.
    pub(crate) reads: Vec<Op>,
    pub(crate) notifications: Notifications,
    /// The waiters that the transaction admits. Their token is the transaction's Raft index.
    pub(crate) admitted: Vec<Key>,
    /// The claim that the transaction moves into the lock key.
    pub(crate) new_owner: Option<Key>,
    /// Whether the transaction checks and then deletes the lock key. The check's result still lists the key, and must
    /// be discarded.
    pub(crate) deletes_lock_key: bool,
    /// Whether more waiters are to be admitted than fit into this transaction.
    pub(crate) is_partial: bool,
    /// In a handoff between exclusive claims, the resulting view, without the lock key's new index.
    pub(crate) next_view: Option<View>,
    /// In a handoff between exclusive claims, the exclusive claims that wait directly behind the new holder, in order.
    pub(crate) successors: Vec<Successor>,
}

impl Plan {
    fn notify(&mut self, session: &Arc<str>, about: Key) {
        self.notifications.entry(Arc::clone(session)).or_default().push(about);
    }

    fn admit(&mut self, waiter: &Position<'_>) {
        self.admitted.push(waiter.key());
        self.notify(waiter.session, waiter.key());
    }
}

/// Selects which waiters a plan admits, among those that fit. Clients that admit different waiters do not conflict.
#[derive(Debug)]
pub(crate) enum Chosen {
    All,
    Only(BTreeSet<ClaimId>),
}

impl Chosen {
    fn includes(&self, position: &Position<'_>) -> bool {
        match self {
            Self::All => true,
            Self::Only(claims) => claims.contains(&position.record.claim),
        }
    }
}

/// Makes plans for one view of one lock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Planner<'a> {
    pub(crate) keys: &'a Keys,
    pub(crate) name: &'a Name,
    pub(crate) view: &'a View,
}

impl Planner<'_> {
    /// Admits the chosen waiters that fit. If none of the claims that fit owns the lock key, the plan also moves one of
    /// them into that key.
    pub(crate) fn admit(&self, chosen: &Chosen) -> Plan {
        if self.view.foreign().is_some() {
            return Plan::default();
        }
        self.grant(&self.view.positions(), chosen)
    }

    /// Removes a claim that is in the view. Unless this is a handoff between exclusive claims, the plan also reads the
    /// remaining queue.
    pub(crate) fn remove(&self, leaving: Leaving<'_>) -> Plan {
        if !self.view.is_owned_by(leaving) {
            return self.remove_queue_keys(leaving);
        }
        let (removed, staying): (Vec<_>, Vec<_>) =
            self.view.positions().into_iter().partition(|position| leaving.is(position));
        if staying.is_empty() {
            return self.free(leaving);
        }
        let mut plan = self.grant(&staying, &self.unblocked_by(&removed, self.view));
        plan.ops.extend(self.delete_queue_keys(leaving));
        match self.view.exclusive_successor(leaving) {
            Some(successor) => {
                plan.next_view = Some(self.view.after_handoff(&successor));
                plan.successors = self.successors(&staying[1..]);
            }
            None => plan.reads = vec![self.read_queue(), Op::get(&self.keys.lock(self.name))],
        }
        plan
    }

    /// Chooses the waiters of `view` to admit after these claims are removed. During a pause it chooses all that fit,
    /// because other clients then leave their admissions to this one.
    pub(crate) fn unblocked_by(&self, removed: &[Position<'_>], view: &View) -> Chosen {
        if self.view.paused_by.is_some() { Chosen::All } else { Chosen::Only(view.unblocked_by(removed)) }
    }

    /// Removes the owner of the lock key, and gives that key to no other claim.
    pub(crate) fn free(&self, leaving: Leaving<'_>) -> Plan {
        let (Some(owner), Some(lock)) = (self.view.owner(), &self.view.lock) else { return Plan::default() };
        let key = self.keys.lock(self.name);
        let mut ops = match owner.record.keep {
            // Unlock the key but keep it, because other programs count its acquisitions, and deleting it would reset
            // that count.
            true => vec![Op::unchanged(&key, lock.index), Op::unlock(&key, owner.session, LOCK_FLAGS)],
            // Check the index separately, because `delete-cas` would succeed for a missing key, and so hide that the
            // lock was lost.
            false => Op::remove(&key, lock.index).into(),
        };
        ops.extend(self.delete_queue_keys(leaving));
        let deletes_lock_key = !owner.record.keep;
        self.ending_pause(Plan { ops, deletes_lock_key, reads: vec![self.read_queue()], ..Plan::default() })
    }

    /// The plan to apply after a removal if no waiter can be admitted. It ends the pause that the removal began. If the
    /// lock key has no owner, it also wakes the first waiter, which then has to watch another program's lock or wait
    /// out the lock-delay.
    pub(crate) fn without_admission(&self, left: Leaving<'_>) -> Plan {
        let mut plan = Plan::default();
        if self.view.paused_by.as_deref() == Some(left.session) {
            plan = self.ending_pause(plan);
        }
        if let (None, Some(first)) = (self.view.owner(), self.view.first_waiter()) {
            // A waiter that is first already listens only for the claim ahead of it.
            plan.notify(first.session, key(left.session, left.claim));
            plan.notify(first.session, first.key());
        }
        plan
    }

    /// Removes a claim that does not own the lock key.
    fn remove_queue_keys(&self, leaving: Leaving<'_>) -> Plan {
        let ops = self.delete_queue_keys(leaving);
        let lock = self.keys.lock(self.name);
        let read_lock = if self.view.lock.is_some() { Op::get(&lock) } else { Op::absent(&lock) };
        Plan { ops, obeys_pause: true, reads: vec![self.read_queue(), read_lock], ..Plan::default() }
    }

    /// Admits the chosen waiters among these claims, and makes sure that a claim that fits owns the lock key.
    fn grant(&self, positions: &[Position<'_>], chosen: &Chosen) -> Plan {
        let fitting = fitting(positions);
        let mut waiters: Vec<_> =
            fitting.iter().filter(|position| position.token.is_none() && chosen.includes(position)).collect();
        let mut plan = Plan { is_partial: waiters.len() > ADMISSIONS_MAX, ..Plan::default() };
        waiters.truncate(ADMISSIONS_MAX);
        match (fitting.iter().find(|position| position.is_owner()), &self.view.lock) {
            (Some(_), _) if waiters.is_empty() => return plan,
            (Some(owner), Some(lock)) => plan.ops.extend(self.guard_lock_key(owner, lock)),
            _ => {
                // Give the lock key to the newest holder. That claim will probably leave last, so the key has to move
                // least often.
                let newest_holder = || fitting.iter().rfind(|position| position.token.is_some());
                let Some(new_owner) = waiters.pop().or_else(newest_holder).or(fitting.last()) else {
                    return plan;
                };
                self.move_into_lock_key(&mut plan, new_owner);
                if let Some(owner) = positions.iter().find(|position| position.is_owner()) {
                    plan.ops.extend(self.requeue(owner));
                }
            }
        }
        for waiter in waiters {
            let Some(queue_key) = waiter.queue_key else { continue };
            let record = Record { held: true, ..waiter.record.clone() };
            plan.ops.push(Op::replace(&queue_key.key, queue_key.index, 0, &record.write()));
            plan.admit(waiter);
        }
        self.ending_pause(plan)
    }

    /// The operations that make an admission fail if the lock key has changed since the view was read, because another
    /// program may hold the key by now.
    fn guard_lock_key(&self, owner: &Position<'_>, lock: &Lock) -> Vec<Op> {
        let key = self.keys.lock(self.name);
        let mut ops = vec![Op::unchanged(&key, lock.index)];
        let keeps_lock_key = |queue_key: &QueueKey| queue_key.record.held || queue_key.created <= lock.index;
        if !self.view.queue_keys.iter().any(keeps_lock_key) {
            // All queue keys are newer than the lock key's last change, so the owner may have read an empty queue and
            // be about to free the lock key. Rewriting the key gives it a new index, which makes that release fail and
            // reread the queue.
            let record = Record { token: owner.token, joined: Some(owner.joined), ..owner.record.clone() };
            ops.push(Op::unlock(&key, owner.session, LOCK_FLAGS));
            ops.push(Op::lock(&key, owner.session, LOCK_FLAGS, &record.write()));
        }
        ops
    }

    /// Moves a claim from its queue key into the lock key, which admits it if it was waiting.
    fn move_into_lock_key(&self, plan: &mut Plan, claim: &Position<'_>) {
        let key = self.keys.lock(self.name);
        plan.ops.push(match &self.view.lock {
            Some(lock) => Op::unchanged(&key, lock.index),
            None => Op::absent(&key),
        });
        plan.ops.extend(self.view.owner().map(|owner| Op::unlock(&key, owner.session, LOCK_FLAGS)));
        plan.ops.push(Op::lock(&key, claim.session, LOCK_FLAGS, &self.view.record_as_owner(claim).write()));
        plan.ops.extend(claim.queue_key.iter().flat_map(|queued| Op::remove(&queued.key, queued.index)));
        plan.new_owner = Some(claim.key());
        if claim.token.is_none() {
            plan.admit(claim);
        }
    }

    /// Moves a claim back into the queue, at the position where it joined. The claim had acquired the free lock key
    /// although others were waiting.
    fn requeue(&self, owner: &Position<'_>) -> [Op; 2] {
        let record = Record { token: None, joined: Some(owner.joined), keep: false, ..owner.record.clone() };
        let key = self.keys.requeue_key(self.name, owner.session, owner.record.claim);
        [Op::absent(&key), Op::lock(&key, owner.session, 0, &record.write())]
    }

    fn delete_queue_keys(&self, leaving: Leaving<'_>) -> Vec<Op> {
        let all = self.view.queue_keys.iter().chain(&self.view.duplicates);
        let own = all.filter(|queue_key| leaving.is(&queue_key.position()));
        own.flat_map(|queue_key| Op::remove(&queue_key.key, queue_key.index)).collect()
    }

    /// The exclusive claims at the front of these waiters, up to the first shared claim.
    fn successors(&self, waiters: &[Position<'_>]) -> Vec<Successor> {
        let prefix = self.keys.queue(self.name);
        let successor = |waiter: &Position<'_>| {
            let queue_key = waiter.queue_key.filter(|_| waiter.record.is_exclusive())?;
            Some((queue_key.key.strip_prefix(&prefix)?.to_owned(), queue_key.created))
        };
        waiters.iter().take(SUCCESSORS_MAX).map_while(successor).collect()
    }

    fn ending_pause(&self, mut plan: Plan) -> Plan {
        plan.ends_pause = self.view.paused_by.is_some();
        plan.ops.extend(plan.ends_pause.then(|| Op::discard(&self.keys.pause(self.name))));
        plan
    }

    fn read_queue(&self) -> Op {
        Op::tree(&self.keys.queue(self.name))
    }
}

#[cfg(test)]
mod tests;
