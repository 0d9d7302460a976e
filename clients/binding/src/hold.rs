//! The native state behind the application's guards, terms and campaigns.

mod kept;

use std::future::pending;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use leasehold::job::{End, Started};
use leasehold::{ClaimRef, Error, ErrorKind, Guard, Lease, Manner, Mode, Moment, Name, Permit, Term, Token};
use leasehold_core::sync::Unpoisoned;
use leasehold_fence::Sequencer;
use tokio::task::coop::unconstrained;

use crate::election::{self, Campaign};
use crate::runtime::within;
use crate::spec::duration;
use crate::{Connection, Failure, Owner, Process, Result, job};

/// How long the undoing of an acquisition waits for the engine. The client keeps trying after that.
const UNDO_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) enum Held {
    /// One or several locks. For a job, also its started run, which is under the first lock.
    Guards(Vec<Guard>, Option<Started>),
    /// A permit, and its weight.
    Permit(Permit, u32),
    Campaign(Campaign, Name),
    Term(Term),
}

impl Held {
    /// The lease at `position`, with its mode. The mode is `None` for a permit.
    pub(crate) fn lease(&self, position: usize) -> Option<(&Lease, Option<Mode>)> {
        match (self, position) {
            (Self::Guards(guards, _), _) => guards.get(position).map(|guard| (&**guard, Some(guard.mode()))),
            (Self::Permit(permit, _), 0) => Some((permit, None)),
            (Self::Term(term), 0) => Some((term, Some(Mode::Exclusive))),
            _ => None,
        }
    }

    fn leases(&self) -> Vec<(&Lease, Option<Mode>)> {
        (0..).map_while(|position| self.lease(position)).collect()
    }
}

/// What the request has declared about the application's work under a hold.
#[derive(Default)]
pub(crate) struct Work {
    /// The work's name; see [`Spec::skips`](crate::Spec::skips).
    pub(crate) name: Option<String>,
    /// When the minimum hold ends.
    pub(crate) held_until: Option<Moment>,
    /// The minimum and the maximum hold time.
    pub(crate) limits: (Duration, Option<Duration>),
    pub(crate) is_fenced: bool,
    pub(crate) finishes_on_stop: bool,
    /// Whether this is a started job that has `attempts` or is at-most-once.
    pub(crate) has_limited_starts: bool,
}

/// The resources that a [`State`] gives up when it is released.
pub(crate) struct Owned {
    pub(crate) held: Held,
    pub(crate) connection: Arc<Connection>,
    /// How many unreleased [`Hold`]s share this acquisition.
    entries: usize,
    /// How the work under the outermost hold ended; re-entries do not set it. It starts as `Failed`, because a job whose
    /// function has not returned has not succeeded.
    end: End,
    is_stopped: bool,
    /// The type of the exception that the work under the outermost hold has raised.
    exception: Option<Box<str>>,
    pub(crate) work: Work,
}

impl Owned {
    async fn release(self) -> Result<(), Error> {
        match self.held {
            Held::Guards(guards, run) => {
                let is_finished = self.work.finishes_on_stop && self.end.is_success();
                let end = if self.is_stopped && !is_finished { End::Stopped } else { self.end };
                if let Some(until) = self.work.held_until.filter(|_| !end.is_success()) {
                    guards.iter().for_each(|guard| self.connection.failed_holds.insert(guard.name(), until));
                }
                if let Some(started) = run {
                    let started = started.exception(self.exception.as_deref());
                    Box::pin(job::finish(started, &guards[0], end, &self.connection.log)).await;
                }
                // Turn off tokio's cooperative budget, as `Guards::release` does, because it would make a large set take
                // quadratic time.
                let results = unconstrained(join_all(guards.into_iter().map(Guard::release))).await;
                // Report a loss in preference to other errors, because the work may have overlapped with another holder's.
                let errors = results.into_iter().filter_map(Result::err);
                errors.min_by_key(|error| error.kind() != ErrorKind::Lost).map_or(Ok(()), Err)
            }
            Held::Permit(permit, _) => permit.release().await,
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
    /// The fencing token; see [`Hold::note_token_read`].
    pub token: Token,
    pub(crate) mode: Option<Mode>,
    /// Its index in [`Held::leases`].
    pub(crate) position: usize,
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
    process: &'static Process,
    pub(crate) serial: u64,
    pub(crate) owner: Owner,
    /// The granted locks, sorted by name for a binary search.
    pub(crate) grants: Vec<Grant>,
    /// The names under which this acquisition is in the registry of holds. A term has none, because its campaign releases
    /// it.
    pub(crate) names: Vec<Name>,
    /// `None` once it is released.
    owned: Mutex<Option<Owned>>,
    pub(crate) is_delivered: AtomicBool,
    /// Whether a long wait for this hold has already been reported.
    pub(crate) has_stalled: AtomicBool,
    must_read_token: AtomicBool,
}

impl State {
    /// Calls `work` with the held resources. Returns `None` after the release, and in a forked child.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut Owned) -> Option<T>) -> Option<T> {
        self.process.is_current().then(|| self.owned.lock().unpoisoned())?.as_mut().and_then(work)
    }

    fn take_if(&self, condition: impl FnOnce(&mut Owned) -> bool) -> Option<Owned> {
        let owned = self.process.is_current().then(|| self.owned.lock().unpoisoned())?.take_if(condition)?;
        self.process.holds.remove(self);
        Some(owned)
    }

    /// Releases the locks, however many holds share them, because the process or the session is ending.
    pub(crate) fn release_in_background(&self) {
        if let Some(owned) = self.take_if(|_| true) {
            self.process.spawn_cleanup(
                Owned { is_stopped: owned.is_stopped || !owned.end.is_success(), ..owned }.release(),
            );
        }
    }

    /// Creates a re-entrant hold on some of these grants. Returns `None` after the release.
    pub(crate) fn reenter(self: &Arc<Self>, grants: Vec<Grant>) -> Option<Result<Undelivered>> {
        let hold = self.with(|owned| {
            owned.entries += 1;
            Some(Hold { state: Arc::clone(self), grants, is_reentry: true, is_released: false.into() })
        })?;
        Some(hold.check(None).map(|()| Undelivered(hold)))
    }
}

/// A lock that its caller has not received yet. If it is dropped, it is released without its minimum hold, and the start
/// of a job with limited starts is taken back.
pub struct Undelivered(Hold);

impl Undelivered {
    pub(crate) fn new(held: Held, connection: &Arc<Connection>, owner: Owner, work: Work) -> Self {
        let leases = held.leases().into_iter().enumerate();
        let grants: Vec<_> = leases
            .map(|(position, (lease, mode))| Grant {
                name: lease.name().clone(),
                token: lease.token(),
                mode,
                position,
            })
            .collect();
        let names = match &held {
            Held::Campaign(_, name) => vec![name.clone()],
            Held::Term(_) => Vec::new(),
            _ => grants.iter().map(|grant| grant.name.clone()).collect(),
        };
        let (process, is_fenced) = (connection.process, work.is_fenced);
        let mut sorted = grants.clone();
        sorted.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        let state = Arc::new(State {
            process,
            serial: process.holds.serial(),
            owner,
            grants: sorted,
            names,
            owned: Mutex::new(Some(Owned {
                held,
                connection: Arc::clone(connection),
                entries: 1,
                end: End::Failed,
                is_stopped: false,
                exception: None,
                work,
            })),
            is_delivered: false.into(),
            has_stalled: false.into(),
            must_read_token: (is_fenced && !grants.is_empty()).into(),
        });
        process.holds.insert(&state);
        Self(Hold { state, grants, is_reentry: false, is_released: false.into() })
    }

    pub(crate) fn with_run(self, started: Started, has_limited_starts: bool) -> Self {
        self.0.with(|owned| {
            owned.work.has_limited_starts = has_limited_starts;
            if let Held::Guards(_, run) = &mut owned.held { run.replace(started) } else { None }
        });
        self
    }

    /// Hands the lock to the caller. Call this in the caller's thread, once the call can no longer be cancelled.
    pub fn deliver(self) -> Hold {
        self.0.state.is_delivered.store(true, Relaxed);
        self.0
    }

    /// Like [`deliver`](Self::deliver), but the lock stays undelivered if `keep` fails or panics.
    pub(crate) fn deliver_to<T>(self, keep: impl FnOnce(Hold) -> Result<T>) -> Result<T> {
        let state = Arc::clone(&self.0.state);
        keep(self.0).inspect(|_| state.is_delivered.store(true, Relaxed))
    }
}

/// Held locks, a campaign or a term. Any thread may use it, and dropping it releases it. In a forked child it counts as released.
pub struct Hold {
    pub(crate) state: Arc<State>,
    grants: Vec<Grant>,
    pub(crate) is_reentry: bool,
    is_released: AtomicBool,
}

impl Hold {
    fn with<T>(&self, work: impl FnOnce(&mut Owned) -> Option<T>) -> Option<T> {
        if self.is_released.load(Relaxed) { None } else { self.state.with(work) }
    }

    /// Clones of the lease at `index`, or of all leases; `None` if there are none.
    fn leases(&self, index: Option<usize>) -> Option<Vec<Lease>> {
        let grants = index.map_or(Some(&self.grants[..]), |index| self.grants.get(index..=index))?;
        self.with(|owned| {
            let leases = grants.iter().filter_map(|grant| owned.held.lease(grant.position));
            (!grants.is_empty()).then(|| leases.map(|(lease, _)| lease.clone()).collect())
        })
    }

    /// Its locks, in the order in which they were named. A campaign has none.
    pub fn grants(&self) -> &[Grant] {
        &self.grants
    }

    /// The scheduled time of the job's run, as the time since the Unix epoch.
    pub fn scheduled(&self) -> Option<Duration> {
        self.with(|owned| match &owned.held {
            Held::Guards(_, Some(started)) => {
                started.scheduled()?.duration_since(SystemTime::UNIX_EPOCH).ok()
            }
            _ => None,
        })
    }

    /// Notes that the application has read a token, as it must if the lock is declared as fenced.
    pub fn note_token_read(&self) {
        self.state.must_read_token.store(false, Relaxed);
    }

    /// Notes that a signal, a shutdown or a cancellation has reached the work. A job then records [`End::Stopped`], unless it
    /// [finishes on a stop](crate::JobSpec::finishes_on_stop) and is released with a success.
    pub fn note_stop(&self) {
        self.with(|owned| (!self.is_reentry).then(|| owned.is_stopped = true));
    }

    /// Notes the type of the exception that the work has raised, which a job records with its failure.
    pub fn note_exception(&self, type_name: &str) {
        self.with(|owned| (!self.is_reentry).then(|| owned.exception = Some(type_name.into())));
    }

    /// The time for which the lease at `index` stays valid. Without an index, the shortest such time among all leases.
    pub fn remaining(&self, index: Option<usize>) -> Duration {
        self.leases(index).iter().flatten().map(Lease::remaining).min().unwrap_or_default()
    }

    /// Fails with the reason if the lease at `index` is no longer valid. Without an index, checks all leases.
    pub fn check(&self, index: Option<usize>) -> Result<()> {
        if let Some(leases) = self.leases(index) {
            return leases.iter().try_for_each(Lease::check).map_err(Failure::from);
        }
        let message = if self.state.process.is_current() {
            "the lock has been released"
        } else {
            "the lock belongs to the parent of this forked process"
        };
        let mut error = Error::new(ErrorKind::Lost, "check", message);
        if let Some(grant) = self.grants.get(index.unwrap_or(0)) {
            error = error.with("lock", &grant.name);
        }
        Err(error.into())
    }

    /// Extends the maximum hold of the lease at `index`, or of all leases, or the limit of a term.
    pub fn extend(&self, index: Option<usize>, millis: f64) -> Result<()> {
        let span = duration("the extension", Some(millis))?.unwrap_or_default();
        self.check(index)?;
        let extended = match (self.as_term(), self.leases(index)) {
            (Some(term), _) => term.extend(span),
            (None, Some(leases)) => leases.iter().try_for_each(|lease| lease.extend(span)),
            (None, None) => return self.check(index),
        };
        extended.map_err(Failure::from)
    }

    fn as_term(&self) -> Option<Term> {
        self.with(|owned| if let Held::Term(term) = &owned.held { Some(term.clone()) } else { None })
    }

    /// Whether its release has begun.
    pub fn is_released(&self) -> bool {
        self.with(|_| Some(())).is_none()
    }

    /// Returns a task that waits until a lease or the term has ended, and yields false after `timeout`. Returns `None` after
    /// the release.
    pub fn ended(&self, timeout: Option<Duration>) -> Option<impl Future<Output = Result<bool>> + use<>> {
        let (leases, term) = (self.leases(None)?, self.as_term());
        let ended = async move {
            match term {
                Some(term) => term.ended().await,
                None => leases
                    .iter()
                    .map(Lease::lost)
                    .collect::<FuturesUnordered<_>>()
                    .next()
                    .await
                    .unwrap_or_default(),
            }
        };
        Some(async move { Ok(within(timeout, ended).await.is_some()) })
    }

    /// Ends this hold's share of the acquisition. If it was the last share, returns the resources to release.
    fn leave(&self, end: End) -> Option<Owned> {
        if self.is_released.swap(true, Relaxed) {
            return None;
        }
        self.state.take_if(|owned| {
            if !self.is_reentry {
                owned.end = end;
            }
            owned.entries -= 1;
            owned.entries == 0
        })
    }

    /// Returns the task that releases the lock, for [`Call::cleanup`](crate::Call::cleanup), or `None` if the release has
    /// already begun. A job records `end`.
    ///
    /// With `only_loss`, only a lost lock is an error. A release that the engine has not confirmed is logged and succeeds,
    /// which suits the end of a scoped block such as Python's `with`.
    pub fn release(&self, end: End, only_loss: bool) -> Option<impl Future<Output = Result<()>> + use<>> {
        let is_shared = self.with(|owned| Some(owned.entries > 1))?;
        let validity = if is_shared { self.check(None) } else { Ok(()) };
        let (owned, state) = (self.leave(end), Arc::clone(&self.state));
        Some(async move {
            let Some(owned) = owned else { return validity };
            let connection = Arc::clone(&owned.connection);
            if state.must_read_token.load(Relaxed) {
                connection.report_unread_token(owned.held.leases()[0].0);
            }
            match owned.release().await {
                Err(error) if only_loss && error.kind() != ErrorKind::Lost => {
                    connection.log.warn(format!("a release is not confirmed, and is being retried: {error}"));
                    Ok(())
                }
                result => result.map_err(Failure::from),
            }
        })
    }

    /// Releases the hold in the background. Returns whether this call has released a lock whose lease was still valid.
    pub fn discard(&self) -> bool {
        let Some(Owned { held, connection: _connection, .. }) = &self.leave(End::Failed) else {
            return false;
        };
        let leases = held.leases();
        if !self.state.is_delivered.load(Relaxed) {
            leases.iter().for_each(|(lease, _)| lease.disown());
        }
        !matches!(held, Held::Term(_)) && leases.iter().any(|(lease, _)| lease.is_valid())
    }

    /// Undoes the acquisition in the background, because the host language could not hand it to its caller. No minimum hold
    /// remains, a job's start is taken back, and a hold that was re-entered stays.
    pub fn return_unused(&self) {
        drop(self.undo().map(|undo| self.state.process.spawn_cleanup(undo)));
    }

    /// The task of [`return_unused`](Self::return_unused), if there is something to release. It never fails, because its caller
    /// already has an error to report.
    pub(crate) fn undo(&self) -> Option<impl Future<Output = Result<()>> + use<>> {
        let owned = self.leave(End::Failed)?;
        if self.is_reentry || matches!(owned.held, Held::Campaign(..) | Held::Term(_)) {
            return Some(async { owned.release().await.or(Ok(())) }.left_future());
        }
        let Owned { mut held, connection, work, .. } = owned;
        let disown = |(lease, _): (&Lease, _)| {
            lease.disown();
            ClaimRef { name: lease.name().clone(), id: lease.id() }
        };
        let claims: Vec<_> = held.leases().into_iter().map(disown).collect();
        // `Guard::release` would keep the minimum hold. Dropping the guards withdraws their claims, but gives no reply to wait
        // for, so the task repeats that request.
        let started = if let Held::Guards(_, run) = &mut held { run.take() } else { None };
        // A job keeps its lock until its start has been taken back.
        let job = started.map(|started| (started, held));
        let manner = if work.held_until.is_some() { Manner::Evict } else { Manner::Release };
        let confirm = async move {
            if let Some((started, _held)) = job {
                within(Some(UNDO_TIMEOUT), started.withdraw()).await;
            }
            if let Ok(client) = connection.client(claims[0].name.as_str(), None).await {
                within(
                    Some(UNDO_TIMEOUT),
                    join_all(claims.into_iter().map(|claim| client.unlock(claim, manner))),
                )
                .await;
            }
            Ok(())
        };
        Some(confirm.right_future())
    }

    /// Gives up this handle without releasing the lock, which stays held until the process ends, because a thread may still
    /// work under it.
    pub fn leak(&self) {
        self.is_released.store(true, Relaxed);
    }

    /// Lets the lock end with its current lease, as if its holder had died. Its re-entries end too, and a job records no end.
    pub(crate) fn abandon(&self) {
        let Some(owned) = self.state.take_if(|_| true) else { return };
        let remaining = match &owned.held {
            Held::Campaign(campaign, _) => campaign.term().map(|term| Lease::remaining(&term)),
            held => held.leases().iter().map(|(lease, _)| lease.remaining()).max(),
        };
        self.state.process.runtime.spawn(async move {
            within(Some(remaining.unwrap_or_default()), pending::<()>()).await;
            drop(owned);
        });
    }
}

/// Campaigns and terms.
impl Hold {
    fn with_campaign<T>(&self, work: impl FnOnce(&Campaign, &Arc<Connection>) -> T) -> Result<T> {
        let result = self.with(|owned| match &owned.held {
            Held::Campaign(campaign, _) => Some(work(campaign, &owned.connection)),
            _ => None,
        });
        result.ok_or_else(|| election::ended().into())
    }

    fn of_term(term: Term, connection: &Arc<Connection>) -> Self {
        Undelivered::new(Held::Term(term), connection, Owner::default(), Work::default()).deliver()
    }

    /// Waits until this campaign leads, and yields the term; `None` after `timeout`.
    pub fn elected(
        &self,
        timeout: Option<Duration>,
    ) -> Result<impl Future<Output = Result<Option<Self>>> + use<>> {
        let (elected, connection) =
            self.with_campaign(|campaign, connection| (campaign.elected(timeout), Arc::clone(connection)))?;
        Ok(async move { Ok(elected.await?.map(|term| Self::of_term(term, &connection))) })
    }

    /// This campaign's current term.
    pub fn term(&self) -> Option<Self> {
        self.with_campaign(|campaign, connection| Some(Self::of_term(campaign.term()?, connection))).ok()?
    }

    /// Whether this is a term that has not ended.
    pub fn is_current(&self) -> bool {
        self.with(|owned| Some(matches!(&owned.held, Held::Term(term) if term.is_current()))) == Some(true)
    }

    /// Gives up the leadership, or the position in the queue.
    pub fn resign(&self) -> Result<impl Future<Output = Result<()>> + use<>> {
        self.with_campaign(|campaign, _| campaign.resign())
    }

    /// Becomes a candidate again after [`resign`](Self::resign).
    pub fn stand(&self) -> Result<()> {
        self.with_campaign(|campaign, _| campaign.stand())
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if !self.state.process.is_current() {
            return std::mem::forget(Arc::clone(&self.state));
        }
        let has_limited_starts = || self.with(|owned| Some(owned.work.has_limited_starts)) == Some(true);
        if !self.state.is_delivered.load(Relaxed) && has_limited_starts() {
            self.return_unused();
        }
        self.discard();
    }
}
