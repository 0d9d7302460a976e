//! How a claim goes, and the next one comes in.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::kit::Work;
use leasehold_core::kit::detach::detach_on_drop;
use leasehold_core::kit::ordered::Key;
use leasehold_core::{ErrorKind, Moment, Name, Result};
use tokio::sync::watch;

use crate::error;
use crate::plan::{Leaving, Plan, plan, without_heir};
use crate::queue::{Seen, key, of_key};
use crate::record::Record;
use crate::store::{Inner, TRIES};
use crate::waiters::News;
use crate::wire::{LOCK_FLAGS, Op, TxnFailure, Why};

/// An exit that has run for longer is started again, because its caller may have stopped polling it.
const SHARED_MAX: Duration = Duration::from_secs(30);

/// When an exit began, and its result.
type InFlight = (Moment, watch::Receiver<Option<Result<()>>>);

/// The exits in flight. An unconfirmed release is repeated every second, which would multiply the load just when there is a backlog.
#[derive(Debug, Default)]
pub(crate) struct Exits(Mutex<HashMap<Key, InFlight>>);

impl Exits {
    fn lock(&self) -> MutexGuard<'_, HashMap<Key, InFlight>> {
        // A map of handles: no change of it can be half done.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    /// Starts an [`exit`](Self::exit), or shares the result of the one in flight for this claim.
    pub(crate) fn exit_once(self: &Arc<Self>, name: &Name, key: &Key) -> Work<Result<()>> {
        let (mut exits, now) = (self.exits.lock(), self.env.now());
        if let Some((_, result)) = exits.get(key).filter(|(began, _)| now.since(*began) < SHARED_MAX) {
            let mut result = result.clone();
            return Box::pin(async move {
                let result = result.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
                result.unwrap_or_else(|| Err(error::shutting_down("release")))
            });
        }
        let (sender, result) = watch::channel(None);
        exits.insert(Arc::clone(key), (now, result));
        let (inner, name, key) = (Arc::clone(self), name.clone(), Arc::clone(key));
        Box::pin(detach_on_drop(&self.runtime, async move {
            let result = inner.exit(&name, &key).await;
            inner.exits.lock().remove(&key);
            sender.send_replace(Some(result.clone()));
            result
        }))
    }

    /// Ends the place of a claim, whosever it is. One that is not there is success.
    pub(crate) async fn exit(&self, name: &Name, key: &Key) -> Result<()> {
        let Some((session, claim)) = of_key(key) else { return Ok(()) };
        let leaving = Leaving { session, claim };
        let left = match self.claims.hold(session, claim) {
            // Who shares may have company that came since: nothing that it wrote is changed by that.
            Some(seen) if !seen.holder().is_some_and(|holder| holder.takes_all()) => false,
            Some(seen) if seen.queue_keys.is_empty() && seen.doubles.is_empty() => {
                self.leave_alone(name, &seen, leaving).await?
            }
            Some(seen) => {
                let plan = plan(&seen, &self.keys, name, Some(leaving));
                plan.then.is_some() && self.hand_on(name, plan).await?
            }
            None => self.hand_on_to_successor(name, leaving).await?,
        };
        if !left {
            self.leave(name, leaving).await?;
        }
        if let Some(ended) = self.claims.suspect(session, claim) {
            self.note_release(session, &ended);
        }
        self.claims.end(session, claim, self.env.now());
        Ok(())
    }

    /// Gives up the lock's own key without a look, for nobody else was there; whether that was right.
    async fn leave_alone(&self, name: &Name, seen: &Seen, leaving: Leaving<'_>) -> Result<bool> {
        let (Some(seen), key) = (&seen.lock, self.keys.lock(name)) else { return Ok(false) };
        let mut ops = match seen.record.as_ref().is_some_and(|record| record.keep) {
            false => vec![Op::delete(&key, seen.index)],
            true => vec![Op::unchanged(&key, seen.index), Op::unlock(&key, leaving.session, LOCK_FLAGS)],
        };
        ops.push(Op::tree(&self.keys.line(name)));
        let entries = match self.batches.transact("release", name, ops).await {
            Ok(entries) => entries,
            Err(TxnFailure::Refused(_)) => return Ok(false),
            Err(TxnFailure::Failed(error)) => return Err(error),
        };
        if let Ok(seen) = self.read("release", name, &entries, None)
            && !seen.queue_keys.is_empty()
        {
            self.busy.set(name, true);
            self.follow(name, seen, leaving).await;
        }
        Ok(true)
    }

    /// Gives the lock to the first of the claim's successors, and reads only the two keys that change. Returns whether it did.
    ///
    /// That waiter is still the next if its key is the same, because later claims join behind it.
    async fn hand_on_to_successor(&self, name: &Name, leaving: Leaving<'_>) -> Result<bool> {
        let successors = self.claims.take_successors(leaving.session, leaving.claim);
        let Some(((next, created), rest)) = successors.split_first() else { return Ok(false) };
        let ops = vec![Op::get(&self.keys.lock(name)), Op::get(&(self.keys.line(name) + next))];
        let entries = match self.batches.read("release", name, ops).await {
            Ok(entries) => entries,
            Err(TxnFailure::Refused(_)) => return Ok(false),
            Err(TxnFailure::Failed(error)) => return Err(error),
        };
        let Ok(seen) = self.read("release", name, &entries, None) else { return Ok(false) };
        let plan = plan(&seen, &self.keys, name, Some(leaving));
        if plan.then.is_none() || seen.queue_keys.iter().any(|queue_key| queue_key.created != *created) {
            return Ok(false);
        }
        // `then` would pass for the whole queue.
        self.hand_on(name, Plan { then: None, successors: rest.to_vec(), ..plan }).await
    }

    /// Carries out a handoff between exclusive claims. Returns `false` if one of their keys has changed.
    async fn hand_on(&self, name: &Name, plan: Plan) -> Result<bool> {
        match self.carry_out("release", name, plan, None).await {
            Ok(_) => Ok(true),
            Err(TxnFailure::Refused(_)) => Ok(false),
            Err(TxnFailure::Failed(error)) => Err(error),
        }
    }

    /// Lets in whoever has come, or come to fit, meanwhile, as far as that succeeds: they look for themselves, too.
    async fn follow(&self, name: &Name, mut seen: Seen, gone: Leaving<'_>) {
        for _ in 0..TRIES {
            let plan = plan(&seen, &self.keys, name, Some(gone));
            let is_full = plan.is_full();
            match self.carry_out("release", name, plan, None).await {
                Err(TxnFailure::Refused(_)) => {}
                Ok(_) if is_full => {}
                Ok(_) | Err(TxnFailure::Failed(_)) => return,
            }
            match self.look("release", name).await {
                Ok(now) => seen = now,
                Err(_) => return,
            }
        }
    }

    /// Looks, and then does it all at once.
    async fn leave(&self, name: &Name, leaving: Leaving<'_>) -> Result<()> {
        let theirs = !self.claims.has(leaving.session);
        for _ in 0..TRIES {
            let seen = match self.look("release", name).await {
                // There is no lock any more.
                Err(error) if error.kind() == ErrorKind::Refused => return self.clear(name, leaving).await,
                seen => seen?,
            };
            if !seen.stands().iter().any(|stand| leaving.is(stand)) {
                // It may have gone by a request whose answer was lost: whoever of ours waits for that has not been told.
                self.waiters.notify(name, News::Gone(key(leaving.session, leaving.claim)));
                let has = seen.foreign().is_some_and(|(session, _)| **session == *leaving.session);
                return if has { self.clear(name, leaving).await } else { Ok(()) };
            }
            let upset = theirs.then_some(leaving.session);
            let go = async |mut planned: Plan| {
                // Whoever has come since the look may wait for this one; behind an heir, they wait for that.
                if planned.then.is_none() {
                    planned.ops.push(Op::tree(&self.keys.line(name)));
                }
                self.carry_out("release", name, planned, upset).await
            };
            let planned = plan(&seen, &self.keys, name, Some(leaving));
            let is_full = planned.is_full();
            let done = match go(planned).await {
                Err(undone) if undone.is(&Why::Delayed) => {
                    go(without_heir(&seen, &self.keys, name, leaving)).await
                }
                done => done,
            };
            match done {
                Ok(there) => {
                    if (is_full || seen.is_outdated(&there, &self.keys.line(name)))
                        && let Ok(now) = self.look("release", name).await
                    {
                        self.follow(name, now, leaving).await;
                    }
                    return Ok(());
                }
                Err(undone) => match undone.error("release") {
                    Some(error) => return Err(error),
                    None => continue,
                },
            }
        }
        Err(error::restless("release"))
    }

    /// Somebody has written over the lock's own key: what was written stays, but nothing of the claim does, nor its session's hold.
    async fn clear(&self, name: &Name, leaving: Leaving<'_>) -> Result<()> {
        let Leaving { session, claim } = leaving;
        let had =
            self.claims.hold(session, claim).is_some() || self.claims.admitted(session, claim).is_some();
        let failed = |undone: TxnFailure| undone.any_error("release");
        let (lock, line) = (self.keys.lock(name), self.keys.line(name));
        let there = self.api.transact("release", &[Op::get(&lock), Op::tree(&line)]).await.map_err(failed)?;
        let mut ops = Vec::new();
        for entry in there.iter().filter(|entry| entry.session.as_deref() == Some(session)) {
            match Record::read(&entry.text()) {
                Some(record) if record.claim == claim => {
                    ops.extend(Op::remove(&entry.key, entry.modify_index))
                }
                None if had && entry.key == lock => ops.extend(Op::give_up(entry, session)),
                _ => {}
            }
        }
        if ops.is_empty() {
            return Ok(());
        }
        self.batches.transact("release", name, ops).await.map(drop).map_err(failed)
    }
}
