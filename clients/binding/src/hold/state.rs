//! One acquisition: its locks, and how the work under them has ended.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use leasehold::job::{End, Started};
use leasehold::{Error, ErrorKind, Guard, Lease, Mode, Moment, Name, Permit, Term, Token};
use leasehold_core::sync::Unpoisoned;
use leasehold_fence::Sequencer;
use tokio::task::coop::unconstrained;

use crate::election::Campaign;
use crate::{Connection, Failure, Owner, Process, Result, job};

pub(crate) enum Held {
    /// One or several locks. For a job, also its started run, which is under the first lock.
    Guards(Vec<Guard>, Option<Started>),
    /// A permit, and its weight.
    Permit(Permit, u32),
    /// Work under reserved permits.
    ReservedPermits(Guard),
    Campaign(Campaign, Name),
    Term(Term),
}

impl Held {
    /// The lease at `position`, with its mode. The mode is `None` for a permit.
    pub(crate) fn lease(&self, position: usize) -> Option<(&Lease, Option<Mode>)> {
        match (self, position) {
            (Self::Guards(guards, _), _) => guards.get(position).map(|guard| (&**guard, Some(guard.mode()))),
            (Self::Permit(permit, _), 0) => Some((permit, None)),
            (Self::ReservedPermits(guard), 0) => Some((guard, None)),
            (Self::Term(term), 0) => Some((term, Some(Mode::Exclusive))),
            _ => None,
        }
    }

    pub(super) fn leases(&self) -> Vec<(&Lease, Option<Mode>)> {
        (0..).map_while(|position| self.lease(position)).collect()
    }
}

/// What the request has declared about the application's work under a hold.
#[derive(Default)]
pub(crate) struct Work {
    /// The work's name; see [`Spec::skips`](crate::Spec::skips).
    pub(crate) name: Option<String>,
    /// The request's own TTL.
    pub(crate) ttl: Option<Duration>,
    /// When the minimum hold ends.
    pub(crate) held_until: Option<Moment>,
    /// The minimum and the maximum hold time.
    pub(crate) limits: (Duration, Option<Duration>),
    pub(crate) is_fenced: bool,
    pub(crate) finishes_on_stop: bool,
    /// Whether this is a started job that has `attempts` or is at-most-once.
    pub(crate) has_limited_starts: bool,
    /// The token of the reservation under which it runs.
    pub(crate) reservation: Option<Token>,
}

/// The resources that a [`State`] gives up when it is released.
pub(crate) struct Owned {
    pub(crate) held: Held,
    pub(crate) connection: Arc<Connection>,
    /// How many blocks are open under it, each with a [`Hold`](super::Hold).
    pub(crate) entries: usize,
    /// Whether the machine of the transactions has it. It is then not released with its last block.
    pub(crate) is_followed: bool,
    /// Whether a transaction that wrote under it has been rolled back after its block.
    pub(crate) is_undone: bool,
    /// How the work under the outermost hold ended; re-entries do not set it. It starts as `Failed`, because a job whose
    /// function has not returned has not succeeded.
    pub(super) end: End,
    pub(super) is_stopped: bool,
    /// The type of the exception that the work under the outermost hold has raised.
    pub(super) exception: Option<Box<str>>,
    pub(crate) work: Work,
}

impl Owned {
    /// Whether it has a job's run whose end is not recorded yet.
    pub(crate) fn has_run(&self) -> bool {
        matches!(self.held, Held::Guards(_, Some(_)))
    }

    /// How the work has ended, apart from its transactions.
    pub(crate) fn outcome(&self) -> End {
        let is_finished = self.work.finishes_on_stop && self.end.is_success();
        if self.is_stopped && !is_finished { End::Stopped } else { self.end }
    }

    /// Returns the task that records the end of its job's run.
    pub(super) fn record(&mut self, end: End) -> Option<impl Future<Output = ()> + use<>> {
        let Held::Guards(guards, run) = &mut self.held else { return None };
        let started = run.take()?.exception(self.exception.as_deref());
        let (lease, connection) = (Lease::clone(&guards[0]), Arc::clone(&self.connection));
        Some(Box::pin(async move { job::finish(started, &lease, end, &connection.log).await }))
    }

    async fn release(mut self: Box<Self>) -> Result<(), Error> {
        let mut end = self.outcome();
        // A lock that is still followed has ended before its transaction.
        if end.is_success() && (self.is_undone || self.is_followed) {
            end = End::Failed;
            if let Held::Guards(guards, Some(_)) = &self.held {
                let name = guards[0].name();
                self.connection.log.warn(format!(
                    "the job `{name}` returned, but its transaction was rolled back, so it may run again"
                ));
            }
        }
        if let (Some(until), Held::Guards(guards, _)) =
            (self.work.held_until.filter(|_| !end.is_success()), &self.held)
        {
            guards.iter().for_each(|guard| self.connection.failed_holds.insert(guard.name(), until));
        }
        if let Some(record) = self.record(end) {
            record.await;
        }
        match self.held {
            Held::Guards(guards, _) => {
                // Turn off tokio's cooperative budget, as `Guards::release` does, because it would make a large set take
                // quadratic time.
                let results = unconstrained(join_all(guards.into_iter().map(Guard::release))).await;
                // Report a loss in preference to other errors, because the work may have overlapped with another holder's.
                let errors = results.into_iter().filter_map(Result::err);
                errors.min_by_key(|error| error.kind() != ErrorKind::Lost).map_or(Ok(()), Err)
            }
            Held::Permit(permit, _) => permit.release().await,
            Held::ReservedPermits(guard) => guard.release().await,
            // Ignore errors: it is normal for a term to end, and a failed campaign has already returned its error from
            // `elected`.
            Held::Campaign(campaign, _) => campaign.resign().await.or(Ok(())),
            Held::Term(_) => Ok(()),
        }
    }
}

/// The name, token and mode of one granted lock. They stay readable after the release.
#[derive(Clone)]
pub struct Grant {
    /// The lock's name.
    pub name: Name,
    /// The fencing token; see [`Hold::note_token_read`](super::Hold::note_token_read).
    pub token: Token,
    pub(crate) mode: Option<Mode>,
    /// Its index in [`Held::leases`].
    pub(crate) position: usize,
    /// The index of its acquisition among those of its hold.
    pub(super) part: usize,
}

impl Grant {
    /// `exclusive`, `shared` or `permit`.
    pub fn mode(&self) -> &'static str {
        match self.mode {
            Some(Mode::Exclusive) => "exclusive",
            Some(Mode::Shared) => "shared",
            None => "permit",
        }
    }

    /// The lock's mode, token and name as one string (a sequencer), to pass to a fence; `None` for a permit.
    pub fn sequencer(&self) -> Option<String> {
        self.mode.map(|mode| Sequencer::new(self.name.clone(), self.token, mode).to_string())
    }
}

/// The state of one acquisition. The first `Hold` and all of its re-entries share it.
pub(crate) struct State {
    pub(crate) process: &'static Process,
    pub(crate) serial: u64,
    pub(crate) owner: Owner,
    /// The granted locks, sorted by name for a binary search.
    pub(crate) grants: Vec<Grant>,
    /// The names under which this acquisition is in the registry of holds. A term has none, because its campaign releases
    /// it.
    pub(crate) names: Vec<Name>,
    /// See [`Work::reservation`].
    pub(crate) reservation: Option<Token>,
    /// `None` once it is released.
    pub(super) owned: Mutex<Option<Box<Owned>>>,
    pub(crate) is_delivered: AtomicBool,
    /// Whether a long wait for this hold has already been reported.
    pub(crate) has_stalled: AtomicBool,
    pub(super) must_read_token: AtomicBool,
}

impl State {
    /// Calls `work` with the held resources. Returns `None` after the release, and in a forked child.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut Owned) -> Option<T>) -> Option<T> {
        self.process.is_current().then(|| self.owned.lock().unpoisoned())?.as_deref_mut().and_then(work)
    }

    pub(crate) fn take_if(&self, condition: impl FnOnce(&mut Owned) -> bool) -> Option<Box<Owned>> {
        let owned = self
            .process
            .is_current()
            .then(|| self.owned.lock().unpoisoned())?
            .take_if(|owned| condition(owned))?;
        self.process.holds.remove(self);
        Some(owned)
    }

    /// Releases the locks, however many holds share them, because the process or the session is ending.
    pub(crate) fn release_in_background(&self) {
        if let Some(mut owned) = self.take_if(|_| true) {
            owned.is_stopped |= !owned.end.is_success();
            self.process.spawn_cleanup(owned.release());
        }
    }

    /// Releases what [`take_if`](Self::take_if) has returned. With `only_loss`, a release that is not confirmed is only logged.
    pub(crate) async fn release(self: Arc<Self>, owned: Box<Owned>, only_loss: bool) -> Result<()> {
        let connection = Arc::clone(&owned.connection);
        if self.must_read_token.load(Relaxed) {
            connection.report_unread_token(owned.held.leases()[0].0);
        }
        match owned.release().await {
            Err(error) if only_loss && error.kind() != ErrorKind::Lost => {
                connection.log.warn(format!("a release is not confirmed, and is being retried: {error}"));
                Ok(())
            }
            result => result.map_err(Failure::from),
        }
    }

    /// Fails with the reason unless all its locks are held.
    pub(crate) fn check(&self) -> Result<()> {
        let result =
            self.with(|owned| Some(owned.held.leases().iter().try_for_each(|(lease, _)| lease.check())));
        result.map_or_else(|| Err(self.released(self.names.first())), |result| Ok(result?))
    }

    /// The failure for using one of its locks after the release.
    pub(super) fn released(&self, name: Option<&Name>) -> Failure {
        let message = if self.process.is_current() {
            "the lock has been released"
        } else {
            "the lock belongs to the parent of this forked process"
        };
        name.into_iter()
            .fold(Error::new(ErrorKind::Lost, "check", message), |error, name| error.with("lock", name))
            .into()
    }

    pub(crate) fn grant(&self, name: &Name) -> Option<&Grant> {
        self.grants.get(self.grants.binary_search_by(|grant| grant.name.cmp(name)).ok()?)
    }

    /// Keeps a forked child from dropping what belongs to its parent.
    pub(super) fn leak_if_inherited(self: &Arc<Self>) {
        if !self.process.is_current() {
            std::mem::forget(Arc::clone(self));
        }
    }
}

/// An acquisition, which its re-entries have in common. Unlike a hold, this keeps no lock.
pub struct Acquisition(pub(crate) Arc<State>);

impl Acquisition {
    /// Identifies it in this process.
    pub fn serial(&self) -> u64 {
        self.0.serial
    }

    /// Whether a block is open under it, or a transaction holds it until its end.
    pub fn is_in_use(&self) -> bool {
        self.0
            .with(|owned| Some(owned.entries > 0))
            .is_some_and(|is_in_block| is_in_block || self.0.is_held_until_end())
    }
}

impl Drop for Acquisition {
    fn drop(&mut self) {
        self.0.leak_if_inherited();
    }
}
