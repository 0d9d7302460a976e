//! The native state behind the application's guards, terms and campaigns.

mod state;

use std::collections::HashMap;
use std::future::pending;
use std::iter::once;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use leasehold::job::{End, Started};
use leasehold::{ClaimRef, Lease, Manner, Name, Term};

pub use self::state::{Acquisition, Grant};
pub(crate) use self::state::{Held, Owned, State, Work};
use crate::election::{self, Campaign};
use crate::runtime::within;
use crate::spec::duration;
use crate::{Connection, Failure, Owner, Releases, Result};

/// How long the undoing of an acquisition waits for the engine. The client keeps trying after that.
const UNDO_TIMEOUT: Duration = Duration::from_secs(5);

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
                part: 0,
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
            reservation: work.reservation,
            owned: Mutex::new(Some(Box::new(Owned {
                held,
                connection: Arc::clone(connection),
                entries: 1,
                is_followed: false,
                is_undone: false,
                end: End::Failed,
                is_stopped: false,
                exception: None,
                work,
            }))),
            is_delivered: false.into(),
            has_stalled: false.into(),
            must_read_token: (is_fenced && !grants.is_empty()).into(),
        });
        process.holds.insert(&state);
        Self(Hold::new(state, grants, false))
    }

    /// Creates a re-entrant hold on some grants of an acquisition. Returns `None` after its release.
    pub(crate) fn reenter(state: &Arc<State>, grants: Vec<Grant>) -> Option<Result<Self>> {
        let hold = Hold::enter(state, grants)?;
        Some(hold.check(None).map(|()| Self(hold)))
    }

    /// Creates one hold of these locks. Each is in `rest`, or else in an acquisition to which a transaction has added a block.
    pub(crate) fn combine(rest: Option<Self>, mut lent: Vec<Arc<State>>, names: &[&Name]) -> Result<Self> {
        let mut hold = rest.map_or_else(|| Hold::new(lent.remove(0), Vec::new(), true), |rest| rest.0);
        (hold.borrowed, hold.is_retake) = (lent, true);
        let mut grants: HashMap<_, _> = HashMap::new();
        for (part, state) in hold.parts().enumerate() {
            grants.extend(
                state.grants.iter().map(|grant| (grant.name.clone(), Grant { part, ..grant.clone() })),
            );
        }
        hold.grants = names.iter().filter_map(|name| grants.remove(*name)).collect();
        hold.check(None).map(|()| Self(hold))
    }

    pub(crate) fn state(&self) -> &State {
        &self.0.state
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
    /// The further acquisitions that it has re-entered, because a transaction kept some of its locks.
    borrowed: Vec<Arc<State>>,
    grants: Vec<Grant>,
    /// Whether it has re-entered `state` too.
    is_reentry: bool,
    is_retake: bool,
    /// Whether its block has ended.
    has_left: AtomicBool,
    /// Whether it has left a lock to a transaction, and so still shows that lock's lease.
    is_kept: AtomicBool,
    /// Whether its block has ended before its caller got it, so that it can still be undone.
    is_handed_over: AtomicBool,
}

impl Hold {
    fn new(state: Arc<State>, grants: Vec<Grant>, is_reentry: bool) -> Self {
        let (borrowed, is_retake, has_left, is_kept, is_handed_over) = Default::default();
        Self { state, borrowed, grants, is_reentry, is_retake, has_left, is_kept, is_handed_over }
    }

    /// Adds a block to an acquisition. Returns `None` after its release.
    fn enter(state: &Arc<State>, grants: Vec<Grant>) -> Option<Self> {
        let is_followed = state.with(|owned| {
            owned.entries += 1;
            Some(owned.is_followed)
        })?;
        drop(is_followed.then(|| state.note_blocks()));
        Some(Self::new(Arc::clone(state), grants, true))
    }

    fn parts(&self) -> impl Iterator<Item = &Arc<State>> {
        once(&self.state).chain(&self.borrowed)
    }

    /// The acquisitions of its locks. There are several only if a transaction kept some of them.
    pub fn acquisitions(&self) -> impl Iterator<Item = Acquisition> {
        self.parts().cloned().map(Acquisition)
    }

    /// Whether the engine has granted none of its locks anew.
    pub fn is_reentry(&self) -> bool {
        self.is_reentry
    }

    /// Its locks that a transaction has lent to it.
    pub fn borrowed(&self) -> impl Iterator<Item = &Grant> {
        self.grants.iter().filter(|grant| grant.part > 0 || self.is_retake && self.is_reentry)
    }

    fn with<T>(&self, work: impl FnOnce(&mut Owned) -> Option<T>) -> Option<T> {
        if self.has_left.load(Relaxed) { None } else { self.state.with(work) }
    }

    /// Clones of the lease at `index`, or of all leases; `None` if there are none.
    fn leases(&self, index: Option<usize>) -> Option<Vec<Lease>> {
        let grants = index.map_or(Some(&self.grants[..]), |index| self.grants.get(index..=index))?;
        if grants.is_empty() || self.has_left.load(Relaxed) && !self.is_kept.load(Relaxed) {
            return None;
        }
        let lease = |grant: &Grant| {
            let state = grant.part.checked_sub(1).map_or(&self.state, |part| &self.borrowed[part]);
            state.with(|owned| Some(owned.held.lease(grant.position)?.0.clone()))
        };
        grants.iter().map(lease).collect()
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
        self.parts().for_each(|state| state.must_read_token.store(false, Relaxed));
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
        Err(self.state.released(self.grants.get(index.unwrap_or(0)).map(|grant| &grant.name)))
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

    /// Whether its block has ended, or its release has begun for another reason.
    pub fn is_released(&self) -> bool {
        self.with(|_| Some(())).is_none()
    }

    /// Whether it is released, and no transaction keeps its locks.
    pub(crate) fn is_over(&self) -> bool {
        self.leases(None).is_none()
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

    /// Ends its block. Returns its first acquisition if that is now due to be released, and what else is.
    fn leave(&self, end: End) -> (Option<Box<Owned>>, Releases) {
        let (mut first, mut others) = (None, Releases::default());
        if self.has_left.swap(true, Relaxed) {
            return (first, others);
        }
        for (part, state) in self.parts().enumerate() {
            let mut is_followed = false;
            let owned = state.take_if(|owned| {
                if part == 0 && !self.is_reentry {
                    owned.end = end;
                }
                owned.entries -= 1;
                is_followed = owned.is_followed;
                owned.entries == 0 && !is_followed
            });
            match owned {
                Some(owned) if part == 0 => first = Some(owned),
                Some(owned) => others.0.push((Arc::clone(state), owned)),
                None if is_followed => {
                    self.is_kept.store(true, Relaxed);
                    others.0.append(&mut state.note_blocks().0);
                }
                None => {}
            }
        }
        (first, others)
    }

    /// Ends its block at once, because a transaction holds its locks until its end.
    pub(crate) fn hand_over(&self) {
        self.is_handed_over.fetch_or(!self.has_left.load(Relaxed), Relaxed);
        drop(self.leave(End::Succeeded));
    }

    /// A job that only a guess keeps does not wait for the transaction. This returns the task that records its end, and a block
    /// that keeps the lock until then.
    fn record_now(&self, end: End) -> Option<(impl Future<Output = ()> + use<>, Self)> {
        self.with(|owned| (!self.is_reentry && owned.is_followed && owned.has_run()).then_some(()))?;
        let block = if self.state.is_undecided() { None } else { Self::enter(&self.state, Vec::new()) }?;
        let record = self.with(|owned| {
            owned.end = end;
            owned.record(owned.outcome())
        })?;
        Some((record, block))
    }

    /// Ends its block, and returns the task that releases the locks which no transaction keeps, for
    /// [`Call::cleanup`](crate::Call::cleanup). Returns `None` if the release has already begun. A job records `end`.
    ///
    /// With `only_loss`, only a lost lock is an error. A release that the engine has not confirmed is logged and succeeds,
    /// which suits the end of a scoped block such as Python's `with`.
    pub fn release(&self, end: End, only_loss: bool) -> Option<impl Future<Output = Result<()>> + use<>> {
        let may_stay = self.with(|owned| Some(owned.entries > 1 || owned.is_followed))? || self.is_retake;
        let (validity, recording) =
            if may_stay { (self.check(None), self.record_now(end)) } else { (Ok(()), None) };
        let ((mut first, mut others), state) = (self.leave(end), Arc::clone(&self.state));
        Some(Box::pin(async move {
            if let Some((record, block)) = recording {
                record.await;
                (first, others) = block.leave(end);
            }
            if let Some(others) = others.task() {
                Box::pin(others).await?;
            }
            match first {
                Some(owned) => state.release(owned, only_loss).await.and(validity),
                None => validity,
            }
        }))
    }

    /// Releases the hold in the background. Returns whether this call has released a lock whose lease was still valid.
    pub fn discard(&self) -> bool {
        let (Some(owned), mut others) = self.leave(End::Failed) else { return false };
        let leases = owned.held.leases();
        if !self.state.is_delivered.load(Relaxed) {
            leases.iter().for_each(|(lease, _)| lease.disown());
        }
        let was_valid =
            !matches!(owned.held, Held::Term(_)) && leases.iter().any(|(lease, _)| lease.is_valid());
        // The outer block has ended, so a job has a result to record.
        if self.is_reentry {
            others.0.push((Arc::clone(&self.state), owned));
        }
        was_valid
    }

    /// Undoes the acquisition in the background, because the host language could not hand it to its caller. No minimum hold
    /// remains, a job's start is taken back, and a hold that was re-entered stays.
    pub fn return_unused(&self) {
        drop(self.undo().map(|undo| self.state.process.spawn_cleanup(undo)));
    }

    /// The task of [`return_unused`](Self::return_unused), if there is something to release. It never fails, because its caller
    /// already has an error to report.
    pub(crate) fn undo(&self) -> Option<impl Future<Output = Result<()>> + use<>> {
        let is_unused =
            !self.is_reentry && (!self.has_left.load(Relaxed) || self.is_handed_over.load(Relaxed));
        let owned = self.leave(End::Failed).0.or_else(|| is_unused.then(|| self.state.withdraw())?)?;
        // The claim of work under a reservation is the reservation itself, which must stay.
        let must_keep_claims = self.is_reentry || self.state.reservation.is_some();
        if must_keep_claims || matches!(owned.held, Held::Campaign(..) | Held::Term(_)) {
            return Some(Arc::clone(&self.state).release(owned, true).map(|_| Ok(())).left_future());
        }
        let Owned { mut held, connection, work, .. } = *owned;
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
        self.has_left.store(true, Relaxed);
    }

    /// Lets the lock end with its current lease, as if its holder had died. Its re-entries end too, and a job records no end.
    pub(crate) fn abandon(&self) {
        self.parts().for_each(Self::abandon_part);
    }

    fn abandon_part(state: &Arc<State>) {
        let Some(owned) = state.take_if(|_| true) else { return };
        let remaining = match &owned.held {
            Held::Campaign(campaign, _) => campaign.term().map(|term| Lease::remaining(&term)),
            held => held.leases().iter().map(|(lease, _)| lease.remaining()).max(),
        };
        state.process.runtime.spawn(async move {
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
            return self.parts().for_each(State::leak_if_inherited);
        }
        let has_limited_starts = || self.with(|owned| Some(owned.work.has_limited_starts)) == Some(true);
        if !self.state.is_delivered.load(Relaxed) && has_limited_starts() {
            self.return_unused();
        }
        self.discard();
    }
}
