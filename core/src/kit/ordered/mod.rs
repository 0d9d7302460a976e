//! An engine over a store with ordered keys and sessions, such as ZooKeeper, etcd or Consul. Implement [`Store`];
//! [`Ordered`] turns it into an [`Engine`].
//!
//! Each claim is stored as a [`Contender`], an entry in its lock's queue. The contender belongs to a session, which is
//! shared by all of a client's claims with the same TTL. If the client dies, its session expires and the store removes the
//! contenders. While the client lives, it keeps a deadline for each claim and removes expired contenders itself.
//!
//! # Why holders never exceed the capacity
//! 1. All clients see a queue in the same order, and a new contender is always added at its end.
//! 2. A claim is granted only if its weight, added to the weights of all contenders ahead of it, fits the capacity.
//!    Contenders ahead of a claim can leave but none can be added, so the claim still fits however old the read of the queue
//!    is.
//! 3. A holder's contender stays until the claim is released, its deadline passes, or its session ends. A
//!    lease outlasts neither that deadline nor the time for which the store has promised to keep the session.
//!    That time is counted from when the last confirmed heartbeat was sent, so a delayed reply only shortens
//!    a lease.
//! 4. Once a contender's removal has been sent, its claim is not granted unless the store reports that the
//!    removal was not applied.
//!
//! This assumes that the store keeps the [contract](Store#to-ensure-correctness). If an operator deletes a
//! contender or a session, its holder learns of that only afterwards, and only a fence stops its writes.

mod inspect;
mod maintenance;
mod rule;
mod session;
pub mod store;
mod table;
mod trying;
mod verbs;
mod waiting;

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

use crate::claim::{Claim, ClaimRef, Leave, Refresh};
use crate::clock::{Env, Moment};
use crate::engine::Swap;
use crate::engine::{
    Alarms, Engine, EngineInfo, Hints, Left, ListingHandle, Page, Query, Reply, Standing, TimesLeft,
    alarms_of,
};
use crate::error::{Error, Result};
use crate::examine::Finding;
use crate::job::JobStore;
use crate::name::Name;
use crate::sync::Unpoisoned;
use crate::util::Work;
use crate::util::releases::Releases;

pub use store::{Contender, Key, Owned, Queue, Store};

/// An engine over a [`Store`]. Clones are cheap and share their sessions. Dropping the last clone closes the
/// sessions, which releases all of their locks.
pub struct Ordered<S: Store> {
    handle: Arc<CloseOnDrop<S>>,
}

struct CloseOnDrop<S: Store> {
    inner: Arc<Inner<S>>,
    maintenance: AbortHandle,
}

/// State shared by requests and background tasks.
struct Inner<S: Store> {
    store: S,
    env: Env,
    sessions: session::Pool,
    table: Mutex<table::Table>,
    releases: Releases,
    /// When the maintenance task runs next, in nanoseconds.
    maintenance_at: AtomicU64,
    /// Wakes the maintenance task when `maintenance_at` has been lowered.
    rescheduled: Arc<Notify>,
    /// Tells the client to refresh its claims, because some were lost or revoked.
    alarm: watch::Sender<()>,
    runtime: Handle,
}

impl<S: Store> Clone for Ordered<S> {
    fn clone(&self) -> Self {
        Self { handle: Arc::clone(&self.handle) }
    }
}

impl<S: Store> fmt::Debug for Ordered<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ordered").field("store", self.store()).finish_non_exhaustive()
    }
}

impl<S: Store> Drop for CloseOnDrop<S> {
    fn drop(&mut self) {
        self.maintenance.abort();
        let inner = Arc::clone(&self.inner);
        let sessions = inner.sessions.all();
        for session in &sessions {
            inner.sessions.forget(session);
        }
        // If the runtime is shutting down, this task never runs and the sessions expire.
        self.inner.runtime.spawn(async move {
            // Waits for joins in flight, so that closing their sessions removes their contenders.
            let enter_locks = inner.table().enter_locks();
            for enter_lock in enter_locks {
                drop(enter_lock.lock().await);
            }
            // Those joins may have opened further sessions.
            let opened_since = inner.sessions.all();
            for session in sessions.into_iter().chain(opened_since) {
                // If this fails, the session expires.
                drop(inner.store.close(&session.id).await);
            }
        });
    }
}

impl<S: Store> Ordered<S> {
    /// Creates the engine, and starts its background tasks on the current tokio runtime.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn new(store: S, env: Env) -> Self {
        let inner = Arc::new(Inner {
            store,
            env,
            sessions: session::Pool::default(),
            table: Mutex::default(),
            releases: Releases::default(),
            maintenance_at: AtomicU64::new(Moment::NEVER.as_nanos()),
            rescheduled: Arc::default(),
            alarm: watch::Sender::new(()),
            runtime: Handle::current(),
        });
        let maintenance =
            inner.runtime.spawn(maintenance::remove_expired(Arc::downgrade(&inner))).abort_handle();
        Self { handle: Arc::new(CloseOnDrop { inner, maintenance }) }
    }

    /// The store.
    pub fn store(&self) -> &S {
        &self.handle.inner.store
    }
}

impl<S: Store> Inner<S> {
    fn table(&self) -> MutexGuard<'_, table::Table> {
        self.table.lock().unpoisoned()
    }

    /// Makes the maintenance task run at this time, or earlier.
    fn schedule_maintenance(&self, at: Moment) {
        if at.as_nanos() < self.maintenance_at.fetch_min(at.as_nanos(), Ordering::AcqRel) {
            self.rescheduled.notify_one();
        }
    }

    /// Forgets the claims of ended sessions, and alerts the client if there were any.
    fn purge(&self) {
        if self.table().purge() {
            self.alarm.send_replace(());
        }
    }
}

impl<S: Store> Engine for Ordered<S> {
    fn info(&self) -> &EngineInfo {
        self.store().info()
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        Reply::later(Arc::clone(&self.handle.inner).join(claims.to_vec()))
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        Reply::later(Arc::clone(&self.handle.inner).try_claim(claims.to_vec()))
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        Reply::later(Arc::clone(&self.handle.inner).refresh(claims.to_vec()))
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        Reply::later(Arc::clone(&self.handle.inner).leave(claims.to_vec()))
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        waiting::hints(Arc::clone(&self.handle.inner), claim.clone())
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        Box::pin(inspect::page(Arc::clone(&self.handle.inner), query, handle.cloned()))
    }

    fn times_left(&self, name: &Name) -> Work<Result<TimesLeft>> {
        self.store().times_left(name)
    }

    fn alarms(&self) -> Alarms {
        alarms_of(&self.handle.inner.alarm)
    }

    fn gone_reason(&self, claim: &ClaimRef) -> Option<Error> {
        self.handle.inner.table().end_reason(claim.id)
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        self.store().setting(change)
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        self.store().jobs()
    }

    fn name_warning(&self, name: &Name) -> Option<Finding> {
        self.store().name_warning(name)
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        self.store().examine()
    }

    crate::without!(lifeline, explain_busy, router, close_files);
}
