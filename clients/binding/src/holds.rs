//! The registry of a process's holds. It uses their owners to implement re-entry, and to detect an owner that would wait for
//! itself.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use leasehold::{Lease, Mode, Name};
use leasehold_core::sync::Unpoisoned;

use crate::failure::spelled;
use crate::hold::{Held, State};
use crate::{Connection, Failure, Kind, Request, Result, Undelivered};

const ANY_OWNER: RangeInclusive<u64> = 0..=u64::MAX;

/// The thread, task or other sequence of work that requests a lock, as the host language identifies it.
#[derive(Clone, Copy, Default)]
pub struct Owner {
    /// Identifies the owner, and must not be reused while the owner holds a lock. With 0, a request never re-enters, and is
    /// never refused as a deadlock.
    pub id: u64,
    /// The session that has numbered it. Equal ids of two sessions are different owners.
    pub session: u64,
    /// The thread on which it runs.
    pub thread: u64,
    /// Whether the other owners on that thread cannot run while this owner waits, as with a blocking call in an event loop.
    pub blocks_thread: bool,
    /// Whether the owner is a whole thread. If it waits for a lock that another thread holds, the warning about a possible
    /// deadlock comes later, because a holder is less likely to be waiting for a thread than for a task or a pool's call.
    pub is_thread: bool,
    /// Whether the owner gets a guard that is not tied to a scoped block, and so may pass it to another thread.
    pub may_pass_guard: bool,
    /// The coroutine in which the owner runs. It is set if an unknown scheduler may run other coroutines under the same `id`,
    /// so that one coroutine does not re-enter another's hold.
    pub coroutine: Option<u64>,
    /// Like `coroutine`, but for a generator. Unlike a coroutine, a generator shares holds with the plain code that iterates
    /// it.
    pub generator: Option<u64>,
}

/// A lock's name, the owner's id and the hold's serial number.
type Key = (Name, u64, u64);

#[derive(Default)]
pub(crate) struct Holds {
    states: Mutex<BTreeMap<Key, Arc<State>>>,
    serial: AtomicU64,
}

impl State {
    fn keys(&self) -> impl Iterator<Item = Key> {
        self.names.iter().map(|name| (name.clone(), self.owner.id, self.serial))
    }

    /// Whether it was acquired through this connection, and has not been released.
    pub(crate) fn is_through(&self, connection: &Connection) -> bool {
        self.with(|owned| Some(std::ptr::eq(&*owned.connection, connection))) == Some(true)
    }

    /// This acquisition's lease on the lock `name`, if it is still valid. For a campaign, that is the lease of its current
    /// term.
    pub(crate) fn lease(&self, name: &Name) -> Option<Lease> {
        let lease = self.with(|owned| match &owned.held {
            Held::Campaign(campaign, _) => campaign.term().map(|term| Lease::clone(&term)),
            held => held.lease(self.grant(name)?.position).map(|(lease, _)| lease.clone()),
        });
        lease.filter(Lease::is_valid)
    }

    /// How much of `request`'s capacity this hold occupies on the lock `name`.
    fn weight_against(&self, request: &Request, name: &Name) -> Option<u64> {
        self.lease(name)?;
        // Work under a reservation waits only for other work under the same one.
        if let Some(token) = request.reservation() {
            return (self.reservation == Some(token)).then_some(request.capacity.into());
        }
        self.with(|owned| match (&owned.held, request.spec.kind) {
            (Held::Permit(_, weight), Kind::Permits) => Some(u64::from(*weight)),
            (Held::ReservedPermits(_), Kind::Permits) => Some(1),
            (_, Kind::Permits | Kind::Campaign) => None,
            (Held::Guards(guards, _), kind) => {
                (kind != Kind::Read || guards[0].mode() == Mode::Exclusive).then_some(1)
            }
            _ => None,
        })
    }
}

impl Holds {
    /// Returns a serial number that is higher than all earlier ones.
    pub(crate) fn serial(&self) -> u64 {
        self.serial.fetch_add(1, Relaxed)
    }

    pub(crate) fn insert(&self, state: &Arc<State>) {
        self.states.lock().unpoisoned().extend(state.keys().map(|key| (key, Arc::clone(state))));
    }

    pub(crate) fn remove(&self, state: &State) {
        let mut states = self.states.lock().unpoisoned();
        state.keys().for_each(|key| drop(states.remove(&key)));
    }

    pub(crate) fn delivered(&self) -> Vec<Arc<State>> {
        self.states
            .lock()
            .unpoisoned()
            .values()
            .filter(|state| state.is_delivered.load(Relaxed))
            .cloned()
            .collect()
    }

    fn on(&self, name: &Name, owners: RangeInclusive<u64>) -> Vec<Arc<State>> {
        let keys = (name.clone(), *owners.start(), 0)..=(name.clone(), *owners.end(), u64::MAX);
        self.states.lock().unpoisoned().range(keys).map(|(_, state)| Arc::clone(state)).collect()
    }

    /// The holds that work under a reservation of this lock, even if they are lost.
    pub(crate) fn workers(&self, name: &Name) -> Vec<Arc<State>> {
        self.on(name, ANY_OWNER).into_iter().filter(|state| state.reservation.is_some()).collect()
    }

    /// The holds on this lock that cannot be released while `owner` waits.
    pub(crate) fn own(&self, name: &Name, owner: Owner) -> Vec<Arc<State>> {
        if owner.id == 0 {
            return Vec::new();
        }
        let mut states = self.on(name, if owner.blocks_thread { ANY_OWNER } else { owner.id..=owner.id });
        states.retain(|state| {
            (state.owner.id == owner.id || state.owner.thread == owner.thread)
                && state.owner.session == owner.session
                && state.is_delivered.load(Relaxed)
        });
        states
    }

    /// Whether this connection holds the lock `name` for any purpose other than the work that is called `work`.
    pub(crate) fn has_other_work(&self, name: &Name, connection: &Connection, work: &str) -> bool {
        self.on(name, ANY_OWNER).iter().any(|state| {
            state.is_through(connection)
                && state.lease(name).is_some()
                && state.with(|owned| Some(owned.work.name.as_deref() != Some(work))) == Some(true)
        })
    }

    /// Re-enters the owner's latest hold that has all locks of the request in a sufficient mode. Returns `None` if there is no
    /// such hold, and fails if that hold is lost.
    pub(crate) fn reenter(
        &self,
        request: &Request,
        connection: &Connection,
        owner: Owner,
    ) -> Result<Option<Undelivered>> {
        let suffices = |mode| mode == Mode::Exclusive || request.spec.kind == Kind::Read;
        let reenter = |state: &Arc<State>| {
            let grant = |name: &Name| state.grant(name).filter(|grant| grant.mode.is_some_and(suffices));
            let grants = request.locks.iter().map(|name| grant(name).cloned()).collect::<Option<_>>()?;
            if owner.coroutine != state.owner.coroutine
                || owner.generator.zip(state.owner.generator).is_some_and(|(own, holder)| own != holder)
            {
                let message = format!(
                    "cannot re-enter {}: this thread took it outside this generator or coroutine, which may be another task; \
                     pass the guard on instead of locking again",
                    request.describe()
                );
                return Some(Err(Failure::new("Deadlock", message)));
            }
            let (at_least, at_most) = state.with(|owned| Some(owned.work.limits))?;
            if request.at_least > at_least
                || request.at_most.is_some_and(|own| at_most.is_none_or(|outer| own < outer))
            {
                connection.warn_once(
                    "a re-entry shares the outer hold, so its own minimum or maximum hold has no effect; set it on the outer lock",
                );
            }
            Undelivered::reenter(state, grants)
        };
        let own = self.own(&request.locks[0], Owner { blocks_thread: false, ..owner });
        own.iter()
            .rev()
            .filter(|state| state.is_through(connection))
            .filter(|state| request.reservation().is_none_or(|token| state.reservation == Some(token)))
            .find_map(reenter)
            .transpose()
    }

    /// The lock that `request` cannot get until its own owner releases a hold. Only the holds for which `count` returns true
    /// are considered.
    fn own_blocker<'a>(
        &self,
        request: &'a Request,
        owner: Owner,
        count: impl Fn(&State) -> bool,
    ) -> Option<&'a str> {
        request.blocker(|name| {
            let own = self.own(name, owner).into_iter().filter(|state| count(state));
            let taken: u64 = own.filter_map(|state| state.weight_against(request, name)).sum();
            taken > u64::from(request.capacity - request.weight)
        })
    }

    /// Refuses a request that can be granted only after its own owner has released a lock. That wait would never end,
    /// because the held lock keeps being renewed.
    ///
    /// Returns true if the answer depends on holds that the owner has through other clients. The caller must then call
    /// [`refuse_deadlock_across`](Self::refuse_deadlock_across).
    pub(crate) fn refuse_deadlock(
        &self,
        request: &Request,
        connection: &Connection,
        owner: Owner,
    ) -> Result<bool> {
        if self.own_blocker(request, owner, |_| true).is_none() {
            return Ok(false);
        }
        let is_here = |state: &State| state.is_through(connection);
        let Some(name) = self.own_blocker(request, owner, is_here) else { return Ok(true) };
        let remedy = match request.spec.kind {
            _ if owner.blocks_thread => {
                "this call blocks the event loop or scheduler of its holder, and a task or a copied context cannot re-enter; pass \
                 the guard on, use the asynchronous API or another thread"
            }
            _ if request.found.is_some() => {
                "guards under one reservation exclude each other, so pass the guard on"
            }
            Kind::Mutex if !request.spec.reentrant => {
                &format!("it is not reentrant, so {} or release it first", make_reentrant())
            }
            _ => "release it first",
        };
        Err(deadlock(name, remedy))
    }

    /// Like `refuse_deadlock`, but for the holds that the owner has through other clients. It asks this connection's engine
    /// which of those holds it stores, because only they can block the request.
    pub(crate) async fn refuse_deadlock_across(
        &self,
        request: &Request,
        connection: &Connection,
        owner: Owner,
    ) -> Result<()> {
        let mut seen = Vec::new();
        for name in &request.locks {
            for state in self.own(name, owner) {
                // Skip a hold that another thread can release or that has a maximum hold time, because the wait for it can
                // end.
                if state.owner.thread == owner.thread
                    && !state.owner.may_pass_guard
                    && state.with(|owned| owned.work.limits.1).is_none()
                    && let Some(other) = state.with(|owned| Some(Arc::clone(&owned.connection)))
                    && let Some(lease) = state.lease(name)
                    && connection.sees(&other, &lease).await
                {
                    seen.push(state.serial);
                }
            }
        }
        let remedy = &format!(
            "it took it through another client of the same engine, so release it first, or share one client and {}",
            make_reentrant()
        );
        self.own_blocker(request, owner, |state| seen.contains(&state.serial))
            .map_or(Ok(()), |name| Err(deadlock(name, remedy)))
    }

    /// Whether `is_suspect` says that the latest hold on these locks may be part of a deadlock. Returns true at most once
    /// for each hold.
    pub(crate) fn is_new_stall(&self, locks: &[Name], is_suspect: impl Fn(&State) -> bool) -> bool {
        let valid =
            |name| self.on(name, ANY_OWNER).into_iter().filter(move |state| state.lease(name).is_some());
        let latest = locks.iter().flat_map(valid).max_by_key(|state| state.serial);
        latest.is_some_and(|state| is_suspect(&state) && !state.has_stalled.swap(true, Relaxed))
    }
}

fn make_reentrant() -> &'static str {
    spelled("pass reentrant=True", "make it reentrant")
}

pub(crate) fn deadlock(name: &str, remedy: &str) -> Failure {
    let message = format!(
        "deadlock: this thread or task already holds the lock `{name}`; {remedy}, or pass a timeout if another thread or \
         task will release it"
    );
    Failure::new("Deadlock", message)
}
