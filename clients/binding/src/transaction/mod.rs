//! Locks that last until a transaction ends. A language reports what its transactions do, and the machine in `state` and `retake`
//! decides. This module and `lend` and `give_way` apply its decisions to the holds.

mod give_way;
mod lend;
mod retake;
#[cfg(test)]
mod search;
mod state;

use std::collections::HashMap;
use std::mem::take;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use leasehold::clock::BootClock;
use leasehold::{Clock, Mode};
use leasehold_core::sync::Unpoisoned;
use tokio::task::AbortHandle;
use tokio::task::coop::unconstrained;

pub(crate) use self::lend::Retake;
pub use self::retake::Within;
pub use self::state::Reason;
use self::state::{Effect, Id, Lock, Machine};
use crate::hold::{Acquisition, Owned, State};
use crate::{Connection, Failure, Hold, Process, Result};

/// The machine of a process. Its mutex is locked before that of a [`State`].
#[derive(Default)]
pub(crate) struct Transactions(Mutex<Registry>);

#[derive(Default)]
struct Registry {
    machine: Machine,
    /// The acquisition behind each lock of the machine, and its task that looks for waiters.
    followed: HashMap<Id, (Arc<State>, Option<AbortHandle>)>,
}

impl Registry {
    fn tie(&mut self, transaction: Id, state: &Arc<State>, reason: Reason) {
        if !self.followed.contains_key(&state.serial) {
            let lock = state.with(|owned| {
                owned.is_followed = true;
                Some(Lock {
                    names: state.names.clone(),
                    client: Arc::as_ptr(&owned.connection).addr(),
                    is_exclusive: state
                        .grants
                        .first()
                        .is_some_and(|grant| grant.mode == Some(Mode::Exclusive)),
                    reservation: state.reservation,
                    is_in_block: owned.entries > 0,
                    held_until: owned.work.held_until.unwrap_or_default(),
                    ..Lock::default()
                })
            });
            let Some(lock) = lock else { return };
            self.machine.follow(state.serial, lock);
            self.followed.insert(state.serial, (Arc::clone(state), None));
        }
        self.machine.tie(transaction, state.serial, reason);
    }

    /// Whether the work under a lock has ended, and its job will be recorded as failed.
    fn has_failed(&self, id: Id) -> bool {
        let has_failed =
            |owned: &mut Owned| Some(owned.has_run() && owned.entries == 0 && !owned.outcome().is_success());
        self.machine.locks[&id].is_undone || self.followed[&id].0.with(has_failed) == Some(true)
    }
}

impl Process {
    /// Gives the machine an event, and applies its effects.
    fn decide<T>(&'static self, event: impl FnOnce(&mut Registry) -> T) -> (T, Releases) {
        let mut registry = self.transactions.0.lock().unpoisoned();
        registry.machine.now = BootClock.now();
        let (result, mut releases) = (event(&mut registry), Releases::default());
        for effect in take(&mut registry.machine.effects) {
            match effect {
                Effect::Watch(id) => {
                    if let Some((state, watch @ None)) = registry.followed.get_mut(&id) {
                        *watch = Some(self.runtime.spawn(give_way::watch(Arc::clone(state))).abort_handle());
                    }
                }
                Effect::Free { lock, is_undone } => {
                    let Some((state, watch)) = registry.followed.remove(&lock) else { continue };
                    watch.iter().for_each(AbortHandle::abort);
                    let owned = state.take_if(|owned| {
                        owned.is_followed = false;
                        owned.is_undone |= is_undone;
                        owned.entries == 0
                    });
                    releases.0.extend(owned.map(|owned| (state, owned)));
                }
            }
        }
        (result, releases)
    }
}

impl State {
    /// Tells the machine that a block under this acquisition has begun or ended.
    pub(crate) fn note_blocks(&self) -> Releases {
        let is_in_block = || self.with(|owned| Some(owned.entries > 0)) == Some(true);
        self.process.decide(|registry| registry.machine.set_in_block(self.serial, is_in_block())).1
    }

    /// See [`Machine::withdraw`]. Returns the acquisition if that has made it due to be released.
    pub(crate) fn withdraw(&self) -> Option<Box<Owned>> {
        self.with(|owned| owned.is_followed.then_some(()))?;
        self.process
            .decide(|registry| registry.machine.withdraw(self.serial))
            .1
            .0
            .pop()
            .map(|(_, owned)| owned)
    }

    fn ask(&self, question: impl FnOnce(&Lock) -> bool) -> bool {
        self.process.decide(|registry| registry.machine.locks.get(&self.serial).is_some_and(question)).0
    }

    /// Whether a transaction holds it until its end at the application's request.
    pub(crate) fn is_held_until_end(&self) -> bool {
        self.ask(|lock| lock.ties.values().any(|tie| tie.is_explicit))
    }

    /// Whether the result of its job waits for a transaction.
    pub(crate) fn is_undecided(&self) -> bool {
        self.ask(Lock::is_undecided)
    }
}

impl Connection {
    /// Whether a transaction keeps a lock of this connection.
    pub fn has_kept_locks(&self) -> bool {
        let is_own = |lock: &Lock| lock.client == std::ptr::from_ref(self).addr();
        self.process.is_current()
            && self.process.decide(|registry| registry.machine.locks.values().any(is_own)).0
    }
}

/// Acquisitions that are due to be released. Dropping this releases them in the background.
#[derive(Default)]
pub struct Releases(pub(crate) Vec<(Arc<State>, Box<Owned>)>);

impl Releases {
    /// The task that releases them, for [`Call::cleanup`](crate::Call::cleanup). It never fails, because the client logs a loss, and
    /// no error can change the result of a transaction that has ended.
    pub fn task(mut self) -> Option<impl Future<Output = Result<()>> + use<>> {
        let releases = take(&mut self.0).into_iter().map(|(state, owned)| state.release(owned, true));
        (releases.len() > 0).then_some(async {
            unconstrained(join_all(releases)).await;
            Ok(())
        })
    }
}

impl Drop for Releases {
    fn drop(&mut self) {
        if let Some(process) = self.0.first().map(|(state, _)| state.process) {
            drop(Self(take(&mut self.0)).task().map(|task| process.spawn_cleanup(task)));
        }
    }
}

/// A transaction of the application. Dropping it counts as its rollback. In a forked child it keeps nothing, and cannot commit.
pub struct Transaction {
    process: &'static Process,
    id: Id,
    has_ended: AtomicBool,
}

impl Transaction {
    /// With `undo_releases`, a rollback to a savepoint releases the locks whose writes it undoes. Set it only if each write is
    /// reported when it happens.
    pub fn begin(process: &'static Process, undo_releases: bool) -> Self {
        let id = process.holds.serial() + 1;
        process.decide(|registry| registry.machine.begin(id, undo_releases));
        Self { process, id, has_ended: false.into() }
    }

    /// Identifies it in [`Within`].
    pub fn id(&self) -> u64 {
        self.id
    }

    fn report<T: Default>(&self, event: impl FnOnce(&mut Registry, Id) -> T) -> (T, Releases) {
        if !self.process.is_current() || self.has_ended.load(Relaxed) {
            return Default::default();
        }
        self.process.decide(|registry| event(registry, self.id))
    }

    /// Makes it keep an acquisition that is in use.
    pub fn keep(&self, acquisition: &Acquisition, reason: Reason) {
        self.report(|registry, id| registry.tie(id, &acquisition.0, reason));
    }

    /// Ends the block of a hold, whose locks then stay in use until this transaction ends.
    pub fn take_over(&self, hold: &Hold) {
        hold.acquisitions().for_each(|each| self.keep(&each, Reason::UntilEnd));
        hold.hand_over();
    }

    /// Notes that the pending changes for which this stands are being written in `other`.
    pub fn pass_on(&self, other: &Self) {
        self.report(|registry, id| registry.machine.pass_on(id, other.id));
    }

    /// Notes a new savepoint.
    pub fn set_savepoint(&self, name: &str) {
        self.report(|registry, id| registry.machine.set_savepoint(id, name));
    }

    /// Notes the release of a savepoint.
    pub fn release_savepoint(&self, name: &str) {
        self.report(|registry, id| registry.machine.release_savepoint(id, name));
    }

    /// Notes a rollback to a savepoint.
    pub fn roll_back_to(&self, name: &str) -> Releases {
        self.report(|registry, id| registry.machine.roll_back_to(id, name)).1
    }

    /// Call this directly before the commit. It fails with `Lost` if a kept lock has ended, and otherwise none gives way from now on.
    pub fn prepare(&self) -> Result<()> {
        if !self.process.is_current() {
            return Err(Failure::new(
                "Lost",
                "the transaction's locks belong to the parent of this forked process",
            ));
        }
        let check = |registry: &mut Registry, id| {
            let locks = registry.machine.prepare(id).map_err(|message| Failure::new("Lost", message))?;
            locks.iter().try_for_each(|lock| registry.followed[lock].0.check())
        };
        self.report(|registry, id| check(registry, id).err()).0.map_or(Ok(()), Err)
    }

    /// Notes that its writes so far are committed or undone. It goes on, with the locks that it holds until its end.
    pub fn settle(&self, has_committed: bool) -> Releases {
        self.report(|registry, id| registry.machine.settle(id, has_committed)).1
    }

    /// Notes its end. Pass true only if it is known to have committed.
    pub fn end(&self, has_committed: bool) -> Releases {
        let ((), releases) = self.report(|registry, id| registry.machine.end(id, has_committed));
        self.has_ended.store(true, Relaxed);
        releases
    }

    /// Whether it keeps any lock.
    pub fn keeps_locks(&self) -> bool {
        self.report(|registry, id| registry.machine.keeps_locks(id)).0
    }

    /// Whether it has written under this acquisition, and still keeps it.
    pub fn has_written(&self, acquisition: &Acquisition) -> bool {
        acquisition.0.process.is_current()
            && acquisition.0.ask(|lock| lock.ties.get(&self.id).is_some_and(|tie| tie.has_written))
    }

    /// Whether it keeps the lock of a job with this name that has failed.
    pub fn keeps_failed_job(&self, name: &str) -> bool {
        let Ok(name) = leasehold::Name::new(name) else { return false };
        let find = |registry: &mut Registry, id| {
            let mut locks = registry.machine.named(&name);
            locks
                .any(|lock| registry.machine.locks[&lock].ties.contains_key(&id) && registry.has_failed(lock))
        };
        self.report(find).0
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        self.end(false);
    }
}
