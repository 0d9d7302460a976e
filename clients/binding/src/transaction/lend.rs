//! Serves a request for locks that the caller's transactions keep, as `retake` plans it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use leasehold_core::sync::Unpoisoned;

use super::retake::{Found, Plan, Wanted, plan};
use super::state::Id;
use super::{Registry, Within};
use crate::failure::spelled;
use crate::hold::{Owned, State};
use crate::{Acquired, Connection, Failure, Kind, Owner, Request, Result, Skip, Spec, Undelivered};

/// One call of [`Request::start`].
pub(crate) struct Retake {
    pub(crate) request: Arc<Request>,
    pub(crate) connection: Arc<Connection>,
    pub(crate) owner: Owner,
    pub(crate) within: Within,
}

impl Within {
    fn all(&self) -> impl Iterator<Item = Id> {
        self.own.iter().chain(&self.suspended).copied()
    }

    /// Tells these transactions that their caller has been granted a lock.
    pub(crate) fn note_grant(&self, state: &State) {
        if self.all().next().is_some() {
            state
                .process
                .decide(|registry| self.all().for_each(|id| registry.machine.note_grant(id, &state.names)));
        }
    }
}

impl Retake {
    fn wanted(&self) -> Wanted<'_> {
        Wanted {
            kind: self.request.spec.kind,
            names: &self.request.locks,
            reservation: self.request.reservation(),
            timeout: self.request.timeout,
            at_least: self.request.at_least,
            is_reentrant: self.request.spec.reentrant,
            client: Arc::as_ptr(&self.connection).addr(),
            owner: self.owner.id,
            within: &self.within,
        }
    }

    fn decide<T>(&self, work: impl FnOnce(&mut Registry) -> T) -> T {
        self.connection.process.decide(work).0
    }

    /// Whether a kept lock may concern this request.
    pub(crate) fn is_needed(&self) -> bool {
        (self.request.spec.reentrant || self.within.all().next().is_some())
            && self.decide(|registry| !registry.machine.find(&self.wanted()).is_empty())
    }

    pub(crate) async fn run(self) -> Result<Acquired> {
        let known = self.in_this_engine().await;
        let find = |registry: &Registry| -> Vec<Found> {
            registry
                .machine
                .find(&self.wanted())
                .into_iter()
                .filter(|found| known.contains(&found.1))
                .collect()
        };
        let name = |index: usize| &self.request.locks[index];
        loop {
            let shared = match self.decide(|registry| plan(&self.wanted(), &find(registry))) {
                Plan::Share(shared) => shared,
                Plan::Acquire => return self.acquire(Arc::clone(&self.request)).await,
                Plan::Job(id) => return self.repeat_job(id).await,
                Plan::Busy => {
                    *self.request.holders.lock().unpoisoned() =
                        Some("it is kept, and still in its minimum hold".into());
                    return Ok(Acquired::Busy);
                }
                Plan::Deadlock(index) => {
                    return Err(crate::holds::deadlock(name(index).as_str(), "release it first"));
                }
                Plan::Suspended(index, transaction) => {
                    let message = format!(
                        "a suspended transaction of this thread keeps the lock `{}` until it ends; do this work in that transaction \
                         or after it, or take the lock there with endsWithBlock() if it does not protect that transaction's data",
                        name(index)
                    );
                    return Ok(Acquired::Suspended { transaction, message });
                }
            };
            // The missing locks come first, so that a kept one can still give way during the wait.
            let rest = match self.missing(&shared)? {
                None => None,
                Some(missing) => match self.acquire(missing).await? {
                    Acquired::Held(held) => Some(held),
                    other => return Ok(other),
                },
            };
            let lent = self.decide(|registry| {
                let is_unchanged =
                    matches!(plan(&self.wanted(), &find(registry)), Plan::Share(now) if now == shared);
                is_unchanged.then(|| self.lend(registry, &shared))
            });
            if let Some(lent) = lent {
                let names: Vec<_> = match self.request.spec.kind {
                    Kind::Pool => vec![name(shared[0].0)],
                    _ => self.request.locks.iter().collect(),
                };
                return Undelivered::combine(rest, lent, &names).map(Acquired::Held);
            }
        }
    }

    /// The kept locks with a wanted name that are certainly in this client's engine.
    async fn in_this_engine(&self) -> HashSet<Id> {
        let states: HashMap<_, _> = self.decide(|registry| {
            let found = registry.machine.find(&self.wanted()).into_iter();
            found.map(|(index, id, _)| (id, (index, Arc::clone(&registry.followed[&id].0)))).collect()
        });
        let mut known = HashSet::new();
        for (id, (index, state)) in states {
            let Some(other) = state.with(|owned| Some(Arc::clone(&owned.connection))) else { continue };
            let is_same = Arc::ptr_eq(&other, &self.connection)
                || match state.lease(&self.request.locks[index]) {
                    Some(lease) => self.connection.sees(&other, &lease).await,
                    None => false,
                };
            known.extend(is_same.then_some(id));
        }
        known
    }

    /// The request for the locks that are not shared.
    fn missing(&self, shared: &[(usize, Id)]) -> Result<Option<Arc<Request>>> {
        let spec = &self.request.spec;
        if spec.kind != Kind::All || shared.len() == spec.names.len() {
            return Ok(None);
        }
        let is_missing = |index: &usize| shared.binary_search_by_key(index, |it| it.0).is_err();
        let names = (0..spec.names.len()).filter(is_missing).map(|index| spec.names[index].clone()).collect();
        Request::new(Spec { names, ..spec.clone() }).map(Some)
    }

    /// Adds a block to each of these acquisitions.
    fn lend(&self, registry: &mut Registry, shared: &[(usize, Id)]) -> Vec<Arc<State>> {
        let ids: HashSet<_> = shared.iter().map(|it| it.1).collect();
        let lend = |id| {
            let state = Arc::clone(&registry.followed[&id].0);
            state.with(|owned| {
                owned.entries += 1;
                Some(())
            });
            registry.machine.lend(id, &self.wanted());
            state
        };
        ids.into_iter().map(lend).collect()
    }

    async fn acquire(&self, request: Arc<Request>) -> Result<Acquired> {
        request.start_anew(Arc::clone(&self.connection), self.owner, self.within.clone())?.await
    }

    /// Only the engine knows whether this call is for the occurrence that has run under the kept lock `id`.
    async fn repeat_job(&self, id: Id) -> Result<Acquired> {
        let attempt = Request::new(Spec { timeout_ms: Some(0.0), skips: None, ..self.request.spec.clone() })?;
        // Without an owner, a skip is not taken for a call inside the job's own work.
        let attempt =
            attempt.start_anew(Arc::clone(&self.connection), Owner::default(), Within::default())?;
        let unfinished = match attempt.await? {
            Acquired::Skipped(Skip::Unfinished, run) => Some(run),
            Acquired::Busy => None,
            other => return Ok(other),
        };
        let ((is_free, has_run, has_failed), releases) = self.connection.process.decide(|registry| {
            let Some((state, _)) = registry.followed.get(&id) else { return (true, false, false) };
            let (has_run, has_failed) =
                (state.with(|owned| Some(Owned::has_run(owned))) == Some(true), registry.has_failed(id));
            (registry.machine.let_go(id, &self.within), has_run, has_failed)
        });
        if is_free {
            if let Some(release) = releases.task() {
                self.connection.process.spawn_cleanup(release).await.map_err(|_| Failure::panicked())??;
            }
            return self.acquire(Arc::clone(&self.request)).await;
        }
        let name = &self.request.locks[0];
        let message = match unfinished {
            Some(run) if has_run && !has_failed => return Ok(Acquired::Skipped(Skip::Done, run)),
            _ if has_failed => format!(
                "the job `{name}` has failed after it wrote in this transaction, which keeps its lock; use one transaction for each run"
            ),
            _ => format!(
                "the job `{name}` cannot start, because this transaction keeps its lock for earlier work until the commit; use one \
                 transaction for each run, put the key into the job's name, or use {} if the job does not write in the transaction",
                spelled("ends_with_block=True", "endsWithBlock()")
            ),
        };
        Err(Failure::new("Deadlock", message))
    }
}
