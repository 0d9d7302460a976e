//! The test engine that the libraries of all languages use. It is isolated, lives in memory, and has injectable faults that
//! take effect at once. Not part of the stable API.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::unfold;
use serde::Deserialize;
use tokio::sync::watch;

use crate::client::{Request, Shared};
use crate::engine::{Alarms, ClaimView, Left, Query};
use crate::kit::wrapper;
use crate::sync::Unpoisoned;
use crate::{
    Claim, ClaimId, ClaimRef, Client, Engine, Env, Error, ErrorKind, Leave, Manner, Memory, Meta, Name,
    Refresh, Reply, Result, Standing,
};

/// The key under which a fault of the whole engine is stored. It is not a valid lock name.
const EVERY_LOCK: &str = "";
/// The owner and the TTL of the claim that makes a lock busy.
const RIVAL: &str = "leasehold-testing";
const RIVAL_TTL: Duration = Duration::from_secs(24 * 3600);

/// A fault that a test injects into a lock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum Fault {
    /// Another client takes the lock over. A request with a timeout is reported as busy at once, and one without waits until
    /// the fault ends.
    Busy,
    /// The lock's holders lose it, and each new holder loses it as soon as it is granted.
    Lost,
    /// Requests fail at once with `Unavailable`. Holds are not renewed.
    Unreachable,
}

/// An in-memory engine with injectable faults. Only the clients of this engine and of its clones see its locks and job
/// records.
#[derive(Clone, Debug)]
pub struct Faults {
    memory: Memory,
    env: Env,
    /// The current faults, by lock name. Each change also raises an alarm, which makes the clients refresh their claims.
    faults: Arc<watch::Sender<HashMap<String, Fault>>>,
    clients: Arc<Mutex<Vec<Weak<Shared>>>>,
}

impl Faults {
    /// An engine without faults.
    pub fn new(env: Env) -> Self {
        Self { memory: Memory::new(env.clone()), env, faults: Arc::default(), clients: Arc::default() }
    }

    /// Registers a client, so that its guards learn of an injected loss at once.
    pub fn attach(&self, client: &Client) {
        self.clients.lock().unpoisoned().push(client.downgrade());
    }

    /// Sets or clears the fault of one lock, or of the whole engine if `name` is `None`. By the time this returns, the
    /// affected guards know of their loss.
    pub fn set(&self, name: Option<&Name>, fault: Option<Fault>) {
        let key = name.map_or(EVERY_LOCK, Name::as_str);
        self.faults.send_modify(|faults| {
            faults.remove(key);
            faults.extend(fault.map(|fault| (key.to_owned(), fault)));
        });
        let Some(name) = name else { return };
        self.evict(name, |claim| &*claim.meta.owner == RIVAL);
        match fault {
            Some(Fault::Busy) => self.take_away(name, Some(rival(name, &self.env))),
            Some(Fault::Lost) => self.take_away(name, None),
            _ => {}
        }
    }

    /// The [`Target`] of a call that acquires all of these locks, or any one of them if they are the members of `pool`.
    pub fn target<'a>(
        &'a self,
        names: impl IntoIterator<Item = &'a Name>,
        pool: Option<&'a str>,
    ) -> Target<'a> {
        Target { engine: self, names: names.into_iter().collect(), pool }
    }

    fn has(&self, name: &str, fault: Fault) -> bool {
        let faults = self.faults.borrow();
        faults.get(name).or_else(|| faults.get(EVERY_LOCK)) == Some(&fault)
    }

    /// Fails if this lock is unreachable.
    pub fn reach(&self, name: &str) -> Result<()> {
        if self.has(name, Fault::Unreachable) {
            return Err(Error::new(
                ErrorKind::Unavailable,
                "connect",
                "the test has made the engine unreachable",
            ));
        }
        Ok(())
    }

    /// Removes the lock's holders, and notifies them. If a `successor` is given, it takes the lock, and the waiters are
    /// removed too, so that they queue again behind it.
    fn take_away(&self, name: &Name, successor: Option<Claim>) {
        self.evict(name, |claim| claim.token.is_some() || successor.is_some());
        self.memory.join(successor.as_slice()).now_or_never();
        let clients = self.clients.lock().unpoisoned().clone();
        for client in clients.iter().filter_map(Weak::upgrade) {
            let now = client.env.now();
            for hold in client.registry.held(now).iter().filter(|hold| hold.key().name == *name) {
                client.apply_answer(hold, Ok(Standing::Gone), now, now);
            }
        }
        self.faults.send_modify(|_| {});
    }

    fn evict(&self, name: &Name, is_chosen: impl Fn(&ClaimView) -> bool) {
        let queue = self
            .memory
            .inspect(Query::exactly(name), None)
            .now_or_never()
            .and_then(|page| page.ok()?.queue(name));
        // Evict from the end of the queue, so that no waiter is granted the lock in between.
        for claim in queue.into_iter().flat_map(|queue| queue.claims).rev().filter(is_chosen) {
            let claim = ClaimRef { name: name.clone(), id: claim.id };
            self.memory.leave(&[Leave { claim, manner: Manner::Evict }]).now_or_never();
        }
    }

    /// Forwards the requests to the memory engine, and fails those whose locks are unreachable.
    fn forward<R, T>(
        &self,
        requests: &[R],
        name: fn(&R) -> &Name,
        send: fn(&Memory, &[R]) -> Reply<T>,
    ) -> Reply<T> {
        let answer = |request| {
            self.reach(name(request).as_str())?;
            let answers = send(&self.memory, std::slice::from_ref(request)).now_or_never();
            answers.and_then(|mut answers| answers.pop()).expect("the memory engine answers at once")
        };
        Reply::ready(requests.iter().map(answer).collect())
    }
}

/// The locks that one call requests. It applies their injected faults immediately, without the waits that real faults would
/// cause.
pub struct Target<'a> {
    engine: &'a Faults,
    names: Vec<&'a Name>,
    pool: Option<&'a str>,
}

impl<'a> Target<'a> {
    /// The target of an application's call for one lock. `None` unless the client uses the test engine.
    pub(crate) fn one(client: &'a Client, request: Request<'a>) -> Option<Self> {
        let engine = client.faults().filter(|_| !request.terms.is_part && !request.name.is_companion())?;
        Some(engine.target([request.name], None))
    }

    /// A fault of a pool applies to all of its members.
    fn has(&self, name: &Name, fault: Fault) -> bool {
        self.engine.has(name.as_str(), fault) || self.pool.is_some_and(|pool| self.engine.has(pool, fault))
    }

    fn is_busy(&self) -> bool {
        let busy = self.names.iter().filter(|name| self.has(name, Fault::Busy)).count();
        if self.pool.is_some() { busy == self.names.len() } else { busy > 0 }
    }

    /// Call this before the acquisition. If the locks are busy, returns false for a call with a timeout, and otherwise waits
    /// for the fault to end. The future is boxed, to keep the future of a call outside tests small.
    pub fn admit(&self, has_timeout: bool) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let mut changes = self.engine.faults.subscribe();
            self.names
                .iter()
                .map(|name| name.as_str())
                .chain(self.pool)
                .try_for_each(|name| self.engine.reach(name))?;
            while self.is_busy() {
                if has_timeout || changes.changed().await.is_err() {
                    return Ok(false);
                }
            }
            Ok(true)
        })
    }

    /// Call this after the acquisition. It takes away the locks that have the fault [`Fault::Lost`].
    pub fn apply_losses(&self) {
        for name in self.names.iter().filter(|name| self.has(name, Fault::Lost)) {
            self.engine.take_away(name, None);
        }
    }
}

fn rival(name: &Name, env: &Env) -> Claim {
    Claim {
        name: name.clone(),
        id: ClaimId(env.rng.next()),
        capacity: 1,
        weight: 1,
        ttl: RIVAL_TTL,
        at_least: Duration::ZERO,
        raise: None,
        meta: Meta { owner: RIVAL.into(), payload: None },
    }
}

impl wrapper::Wrapper for Faults {
    fn inner(&self) -> &dyn Engine {
        &self.memory
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.forward(claims, |claim| &claim.name, Engine::join)
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.forward(claims, |claim| &claim.name, Engine::try_claim)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.forward(claims, |refresh| &refresh.claim.name, Engine::refresh)
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.forward(claims, |leave| &leave.claim.name, Engine::leave)
    }

    fn alarms(&self) -> Alarms {
        Box::pin(unfold(self.faults.subscribe(), |mut changes| async move {
            changes.changed().await.ok().map(|()| ((), changes))
        }))
    }
}
