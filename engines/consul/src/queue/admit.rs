//! Applies plans, and admits waiters.
//!
//! A waiter is *admitted*, and holds the lock, once a transaction has marked its queue key as held or moved its claim
//! into the lock key. Normally the client whose release made room for the waiter sends that transaction. A claim that
//! already fits when it joins is admitted by its own client. If neither happens, the next poll of the queue admits the
//! waiter.

use std::sync::Arc;

use leasehold_core::kit::ordered::Queue;
use leasehold_core::{Name, Result};

use super::notify::Message;
use super::notify::subscriptions::Event;
use super::plan::{Chosen, Plan, Planner};
use super::state::{Inner, TRIES};
use crate::error;
use crate::wire::view::{Leaving, View, parse_key};
use crate::wire::{Entry, Op, OpError, TxnFailure};

/// How many times the pause key may block a removal before the removal deletes that key. A pause should last for only
/// one request.
const PAUSED_TRIES: usize = 16;

impl Inner {
    pub(crate) fn planner<'a>(&'a self, name: &'a Name, view: &'a View) -> Planner<'a> {
        Planner { keys: &self.keys, name, view }
    }

    /// Sends a plan's transaction, including its notifications, and returns the results. If the plan evicts or revokes
    /// a claim, `evicted` is that claim's session, whose client is then told to recheck its claims.
    pub(crate) async fn apply(
        &self,
        operation: &'static str,
        name: &Name,
        mut plan: Plan,
        evicted: Option<&str>,
    ) -> Result<Vec<Entry>, TxnFailure> {
        let (mut ops, mut notifications) =
            (std::mem::take(&mut plan.ops), std::mem::take(&mut plan.notifications));
        if let Some(session) = evicted {
            notifications.entry(session.into()).or_default();
        }
        let (local, remote): (Vec<_>, Vec<_>) =
            notifications.into_iter().partition(|(session, _)| self.claims.has(session));
        for (session, keys) in remote {
            let message = Message::new(name, keys, &plan, evicted == Some(&session));
            ops.extend(message.ops(&self.keys, &session));
        }
        let end_of_writes = ops.len();
        ops.append(&mut plan.reads);
        let mut results = if plan.obeys_pause {
            Box::pin(self.transact_after_pause(operation, name, ops, end_of_writes)).await?
        } else if ops.is_empty() {
            Vec::new()
        } else if plan.ends_pause {
            // Bypass the batcher: this transaction ends the pause, so it must not share a batch with the removals that
            // wait for the pause to end.
            self.api.transact(operation, &ops).await?
        } else {
            self.batches.transact(operation, name, ops).await?
        };
        if plan.deletes_lock_key {
            let lock = self.keys.lock(name);
            results.retain(|entry| entry.key != lock);
        }
        let index = results.iter().map(|entry| entry.modify_index).max().unwrap_or(0);
        for key in &plan.admitted {
            self.claims.admit(key, index, plan.new_owner.as_ref() == Some(key), &plan.successors);
        }
        if let Some(mut view) = plan.next_view {
            view.lock.iter_mut().for_each(|lock| lock.index = index);
            self.claims.remember_if_owner(&Arc::new(view));
        }
        for key in local.into_iter().flat_map(|(_, keys)| keys) {
            let event = if plan.admitted.contains(&key) { Event::Admitted(key) } else { Event::Gone(key) };
            self.waiters.notify(name, event);
        }
        Ok(results)
    }

    /// Sends a transaction that also requires the pause key to be absent, with that check at position `at`. Retries
    /// while only that check fails. After [`PAUSED_TRIES`] attempts, it deletes the pause key instead of checking it.
    async fn transact_after_pause(
        &self,
        operation: &'static str,
        name: &Name,
        mut ops: Vec<Op>,
        at: usize,
    ) -> Result<Vec<Entry>, TxnFailure> {
        let pause = self.keys.pause(name);
        ops.insert(at, Op::absent(&pause));
        for _ in 0..PAUSED_TRIES {
            match self.batches.transact(operation, name, ops.clone()).await {
                Err(TxnFailure::Refused(errors)) if errors == [(at, OpError::Conflict)] => {}
                result => return result,
            }
        }
        ops[at] = Op::discard(&pause);
        self.batches.transact(operation, name, ops).await
    }

    /// Reads a queue. If a waiter of this client fits but has not been admitted, admits all waiters that fit.
    pub(crate) async fn poll(&self, name: &Name) -> Result<Queue> {
        let stamp = self.waiters.stamp();
        let mut view = self.read_view("lock", name).await?;
        self.admit(name, &mut view, stamp, &Chosen::All).await
    }

    /// Admits the chosen waiters if that affects a claim of this client, and returns the resulting queue. After an
    /// error, `view` is the last view that was read.
    pub(crate) async fn admit(
        &self,
        name: &Name,
        view: &mut View,
        stamp: u64,
        chosen: &Chosen,
    ) -> Result<Queue> {
        for _ in 0..TRIES {
            let plan = self.planner(name, view).admit(chosen);
            if !self.affects_local_claim(&plan, view) {
                let queue = view.queue(stamp, false);
                self.remember(name, std::mem::take(view));
                return Ok(queue);
            }
            let keeps_owner = plan.new_owner.is_none();
            match self.apply("lock", name, plan, None).await {
                Ok(results) if keeps_owner => view.record_admissions(&self.keys.lock(name), &results),
                Ok(_) => *view = self.read_view("lock", name).await?,
                Err(failure) if failure.is(&OpError::Delayed) => return Ok(view.queue(stamp, true)),
                Err(failure) => match failure.error("lock") {
                    Some(error) => return Err(error),
                    None => *view = self.read_view("lock", name).await?,
                },
            }
        }
        Err(error::too_many_conflicts("lock"))
    }

    /// Whether the plan admits a claim of this client, or moves such a claim into or out of the lock key.
    fn affects_local_claim(&self, plan: &Plan, view: &View) -> bool {
        let sessions = plan.admitted.iter().chain(&plan.new_owner).filter_map(|key| Some(parse_key(key)?.0));
        let displaced = view.owner().filter(|_| plan.new_owner.is_some()).map(|owner| &**owner.session);
        sessions.chain(displaced).any(|session| self.claims.has(session))
    }

    /// Records whether the view's first waiter or its owner is a claim of this client.
    fn remember(&self, name: &Name, view: View) {
        if let Some(first) = view.first_waiter()
            && self.claims.mark_first(first.session, first.record.claim)
        {
            // Wake the new first waiter, so that it starts to watch the holders' sessions.
            self.waiters.notify(name, Event::Gone(first.key()));
        }
        self.claims.remember_if_owner(&Arc::new(view));
    }

    /// Admits the chosen waiters after a claim has left. Errors are ignored, because the waiters also poll and can then
    /// admit themselves.
    pub(crate) async fn admit_after(
        &self,
        name: &Name,
        left: Leaving<'_>,
        mut view: View,
        mut chosen: Chosen,
    ) {
        for _ in 0..TRIES {
            let plan = self.planner(name, &view).admit(&chosen);
            if plan.ops.is_empty() {
                break;
            }
            let (is_partial, keeps_owner) = (plan.is_partial, plan.new_owner.is_none());
            let reread = match self.apply("release", name, plan, None).await {
                Ok(_) if !is_partial => return,
                Ok(results) if keeps_owner => {
                    view.record_admissions(&self.keys.lock(name), &results);
                    continue;
                }
                Ok(_) => self.read_view("release", name).await,
                Err(failure) if failure.is(&OpError::Delayed) => break,
                Err(failure) if failure.error("release").is_some() => return,
                Err(_) if self.withdrawals.has(name) => {
                    // If another client has paused the queue since this removal, that client admits all waiters that
                    // fit, so nothing is left to do here.
                    let Some(reread) = self.pause_and_read(name, left.session).await.transpose() else {
                        return;
                    };
                    chosen = Chosen::All;
                    reread
                }
                Err(_) => self.read_view("release", name).await,
            };
            let Ok(reread) = reread else { return };
            view = reread;
            if let Chosen::Only(claims) = &chosen
                && view.claims().filter(|claim| claims.contains(&claim.record.claim)).count() < claims.len()
            {
                // A chosen waiter has withdrawn. Its client would normally admit the next waiter, but that waiter may
                // well be withdrawing too, so admit all that fit.
                chosen = Chosen::All;
                self.withdrawals.set(name, true);
            }
        }
        drop(self.apply("release", name, self.planner(name, &view).without_admission(left), None).await);
    }

    /// Acquires a lock's [pause key](crate::schema::keys::Keys::pause) and reads the lock's keys. The pause delays
    /// withdrawals, so the view is likely to stay valid for one more request. The next transaction that admits a waiter
    /// or moves the lock key ends the pause. Returns `None` if another session has the pause key.
    pub(crate) async fn pause_and_read(&self, name: &Name, session: &str) -> Result<Option<View>> {
        let pause = Op::lock(&self.keys.pause(name), session, 0, "");
        let ops = vec![pause, Op::get(&self.keys.lock(name)), Op::tree(&self.keys.queue(name))];
        match self.api.transact("release", &ops).await {
            Ok(entries) => self.parse("release", name, &entries, None).map(Some),
            Err(TxnFailure::Refused(errors)) if errors.contains(&(0, OpError::Conflict)) => Ok(None),
            // Either the lock key is missing, which delays removals just as a pause does, or the pause key is under a
            // lock-delay. Read without pausing.
            Err(TxnFailure::Refused(_)) => self.read_view("release", name).await.map(Some),
            Err(TxnFailure::Failed(error)) => Err(error),
        }
    }
}
