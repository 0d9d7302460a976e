//! A valid request for a lock or a campaign, and how it is acquired.

use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use leasehold::clock::BootClock;
use leasehold::{Clock, Guard, IfFree, Name, Query, ReservationState};
use leasehold_core::FoundReservation;
use leasehold_core::sync::Unpoisoned;

use crate::election::Campaign;
use crate::hold::{Held, Work};
use crate::job::Schedule;
use crate::log::Code;
use crate::query::Run;
use crate::runtime::within;
use crate::spec::{duration, positive_duration};
use crate::transaction::Retake;
use crate::{Connection, Failure, Kind, Owner, Result, Skip, Spec, Undelivered, Within};

/// A wait is reported as a possible deadlock once the same hold of the waiter's own process has blocked it for this long. If
/// the waiter is a thread and the holder is on another thread, that takes three times as long.
const STALL_AFTER: Duration = Duration::from_secs(3);
/// A wait whose timeout is at most this long is never reported as a possible deadlock, because it fails soon enough.
const QUIET_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The most locks that [`Request::locked`] reads at once.
const READS_MAX: usize = 100;
/// The same for the engines that serve reads one after the other, because the timeouts of a group start together.
pub(crate) const SERIAL_READS_MAX: usize = 12;

/// A request whose arguments are valid. A job's request belongs to the occurrence in which the request was created.
pub struct Request {
    pub(crate) spec: Spec,
    /// The locks that it may take; not empty.
    pub(crate) locks: Vec<Name>,
    pub(crate) capacity: u32,
    pub(crate) weight: u32,
    pub(crate) timeout: Option<Duration>,
    pub(crate) ttl: Option<Duration>,
    pub(crate) at_least: Duration,
    pub(crate) at_most: Option<Duration>,
    pub(crate) grace: Option<Duration>,
    schedule: Option<Schedule>,
    /// The reservation under which it works, once that has been [found](Self::resolve).
    pub(crate) found: Option<Box<FoundReservation>>,
    /// Whether a warning has already reported that this request was skipped, so that the host language need not log it.
    pub has_warned: AtomicBool,
    /// Who held the lock during its latest long wait.
    pub(crate) holders: Mutex<Option<String>>,
}

/// The result of a request.
pub enum Acquired {
    /// The lock is held, or the campaign has begun.
    Held(Undelivered),
    /// The lock was still taken when the timeout ended.
    Busy,
    /// The job was skipped, because the given earlier run has already started this occurrence.
    Skipped(Skip, Box<Run>),
    /// A wait would be in vain, because a [suspended](Within::suspended) transaction keeps the lock.
    Suspended {
        /// That transaction.
        transaction: u64,
        /// The cause and the remedy.
        message: String,
    },
}

/// Sets the options of a request on one of the core's lock types.
macro_rules! with_terms {
    ($request:expr, $lock:expr) => {{
        let mut lock = $lock.at_least($request.at_least);
        if let Some(ttl) = $request.ttl {
            lock = lock.ttl(ttl);
        }
        if let Some(at_most) = $request.at_most {
            lock = lock.at_most(at_most);
        }
        if let Some(payload) = &$request.spec.payload {
            lock = lock.payload(payload);
        }
        if $request.spec.fenced { lock.fenced() } else { lock }
    }};
}
pub(crate) use with_terms;

impl Request {
    /// Validates the arguments. Nothing is sent.
    pub fn new(spec: Spec) -> Result<Arc<Self>> {
        Self::under(spec, None)
    }

    pub(crate) fn under(spec: Spec, found: Option<Box<FoundReservation>>) -> Result<Arc<Self>> {
        let (capacity, weight) = spec.permits()?;
        Ok(Arc::new(Self {
            locks: spec.locks()?,
            capacity,
            weight,
            timeout: duration("the timeout", spec.timeout_ms)?,
            ttl: positive_duration("the TTL", spec.ttl_ms)?,
            at_least: duration("the minimum hold", spec.at_least_ms)?.unwrap_or_default(),
            at_most: positive_duration("the maximum hold", spec.at_most_ms)?,
            grace: duration("the grace period", spec.grace_ms)?,
            schedule: (spec.kind == Kind::Job).then(|| Schedule::new(&spec.job)).transpose()?,
            found,
            has_warned: false.into(),
            holders: Mutex::default(),
            spec,
        }))
    }

    /// Its arguments.
    pub fn spec(&self) -> &Spec {
        &self.spec
    }

    /// Names what it asks for, as the subject of a sentence.
    pub fn describe(&self) -> String {
        let what = match (self.spec.kind, self.spec.names.len()) {
            (Kind::Pool, _) => "the pool",
            (_, 1) => "the lock",
            _ => "one of the locks",
        };
        let (shown, rest) = self.spec.names.split_at(self.spec.names.len().min(5));
        let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        format!("{what} `{}`{more}", shown.join("`, `"))
    }

    /// The message of the error for [`Acquired::Busy`].
    pub fn busy_message(&self) -> String {
        let holders =
            self.holders.lock().unpoisoned().take().map(|text| format!("; {text}")).unwrap_or_default();
        format!(
            "{} is still busy after {} s{holders}",
            self.describe(),
            self.timeout.unwrap_or_default().as_secs_f64()
        )
    }

    /// Returns the task that acquires the lock. It fails at once if `owner` re-enters a lost lock, or would wait for itself forever.
    pub fn start(
        self: Arc<Self>,
        connection: Arc<Connection>,
        owner: Owner,
        within: Within,
    ) -> Result<BoxFuture<'static, Result<Acquired>>> {
        if self.spec.reservation.is_some() && self.found.is_none() {
            return Ok(Box::pin(async move {
                let acquired = self.resolve(&connection).await?.start(connection, owner, within)?.await;
                *self.holders.lock().unpoisoned() =
                    Some("other work is running under its reservation".into());
                acquired
            }));
        }
        let retake = Retake { request: self, connection, owner, within };
        if retake.is_needed() {
            return Ok(Box::pin(retake.run()));
        }
        retake.request.start_anew(retake.connection, owner, retake.within)
    }

    /// Like [`start`](Self::start), for locks that the caller's transactions do not keep.
    pub(crate) fn start_anew(
        self: Arc<Self>,
        connection: Arc<Connection>,
        owner: Owner,
        within: Within,
    ) -> Result<BoxFuture<'static, Result<Acquired>>> {
        let holds = &connection.process.holds;
        let again = if self.spec.reentrant { holds.reenter(&self, &connection, owner)? } else { None };
        let may_deadlock =
            again.is_none() && self.timeout.is_none() && holds.refuse_deadlock(&self, &connection, owner)?;
        // The future is large, and would otherwise be copied several times on its way to the runtime.
        Ok(Box::pin(async move {
            if may_deadlock {
                Box::pin(holds.refuse_deadlock_across(&self, &connection, owner)).await?;
            }
            let acquired = match (again, &connection.test_engine) {
                (Some(again), _) => Ok(Acquired::Held(again)),
                (None, Some(engine)) => Box::pin(self.acquire_in_test(engine, &connection, owner)).await,
                (None, None) => self.acquire_or_warn(&connection, owner).await,
            };
            if let Ok(Acquired::Held(held)) = &acquired {
                within.note_grant(held.state());
            }
            acquired
        }))
    }

    /// Acquires the lock on a test engine. Applies the faults that the test has set, without the waits that real faults would
    /// cause.
    async fn acquire_in_test(
        self: &Arc<Self>,
        engine: &crate::TestEngine,
        connection: &Arc<Connection>,
        owner: Owner,
    ) -> Result<Acquired> {
        let pool = (self.spec.kind == Kind::Pool).then(|| self.spec.names[0].as_str());
        let target = engine.0.target(&self.locks, pool);
        if self.spec.kind != Kind::Campaign && !target.admit(self.timeout.is_some()).await? {
            return Ok(Acquired::Busy);
        }
        let acquired = self.acquire_or_warn(connection, owner).await?;
        target.apply_losses();
        Ok(acquired)
    }

    /// Acquires the lock, and warns if the wait may be a deadlock through another thread or task of this process. Comparing
    /// owners cannot detect such a deadlock.
    async fn acquire_or_warn(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        owner: Owner,
    ) -> Result<Acquired> {
        let (holds, mut acquire) = (&connection.process.holds, pin!(self.acquire(connection, owner)));
        let interval = self.timeout.is_none_or(|timeout| timeout > QUIET_TIMEOUT_MAX).then_some(STALL_AFTER);
        // The registry's serial number at the start of each of the last three intervals. A hold with a lower number was
        // acquired before that interval began.
        let mut starts = [0; 3];
        loop {
            starts = [starts[1], starts[2], holds.serial()];
            if let Some(acquired) = within(interval, &mut acquire).await {
                return acquired;
            }
            let since = |holder: Owner| {
                if owner.is_thread && holder.thread != owner.thread { starts[0] } else { starts[2] }
            };
            if holds.is_new_stall(&self.locks, |hold| hold.serial < since(hold.owner)) {
                connection.log.warn_with_code(Code::PossibleDeadlock, format!(
                    "possible deadlock: a call keeps waiting for {}, which this process already holds; if the holder \
                     waits for that call or for its thread, pass the guard on instead of locking again, or set a timeout",
                    self.describe()
                ));
            }
        }
    }

    async fn acquire(self: &Arc<Self>, connection: &Arc<Connection>, owner: Owner) -> Result<Acquired> {
        /// Awaits the first method if there is no timeout, and otherwise the second. The futures are boxed so that a task
        /// needs memory for only one.
        macro_rules! acquire {
            ($lock:expr, $forever:ident / $timed:ident ($($argument:expr)?)) => {{
                let lock = with_terms!(self, $lock);
                let wait = async {
                    Ok::<_, Failure>(match self.timeout {
                        None => Some(Box::pin(lock.$forever($($argument)?)).await?),
                        Some(timeout) => Box::pin(lock.$timed($($argument,)? timeout)).await.if_free()?,
                    })
                };
                self.naming_holders(connection, wait).await?
            }};
        }
        let keep = |held| Undelivered::new(held, connection, owner, self.work());
        if self.spec.kind == Kind::Campaign {
            let campaign = Box::pin(Campaign::start(self, connection)).await?;
            return Ok(Acquired::Held(keep(Held::Campaign(campaign, self.locks[0].clone()))));
        }
        let name = self.spec.names[0].as_str();
        let client = connection.client(name, self.timeout).await?;
        self.refuse_nested(&client).await?;
        if let Some(found) = &self.found {
            return Ok(Box::pin(self.work_under(found))
                .await?
                .map(keep)
                .map_or(Acquired::Busy, Acquired::Held));
        }
        let single = |guard: Guard| Held::Guards(vec![guard], None);
        let lock = async |mutex: leasehold::Mutex| Ok(acquire!(mutex, lock / lock_within()));
        if let Some(schedule) = &self.schedule {
            let mutex = lock(client.mutex(name)?.take_over_dead());
            let (skips, keep) = (self.spec.skips.is_some(), |guard| keep(single(guard)));
            let acquired = Box::pin(schedule.begin(connection, (&client, name), skips, mutex, keep)).await?;
            self.report_skip(&acquired, connection, &client, owner).await;
            return Ok(acquired);
        }
        let held = match self.spec.kind {
            Kind::Mutex | Kind::Job | Kind::Campaign => lock(client.mutex(name)?).await?.map(single),
            Kind::Read => acquire!(client.rwlock(name)?, read / read_within()).map(single),
            Kind::Write => acquire!(client.rwlock(name)?, write / write_within()).map(single),
            Kind::Permits => acquire!(
                client.semaphore(name, self.capacity)?,
                acquire_many / acquire_many_within(self.weight)
            )
            .map(|permit| Held::Permit(permit, self.weight)),
            Kind::All => acquire!(client.all(self.locks.iter().map(Name::as_str))?, lock / lock_within())
                .map(|guards| Held::Guards(guards.into_iter().collect(), None)),
            Kind::Pool => acquire!(client.pool(name, &self.spec.members)?, lock / lock_within())
                .map(|held| single(held.into_guard())),
        };
        let acquired = held.map(keep).map_or(Acquired::Busy, Acquired::Held);
        connection.warn_of_route(&client, &self.locks[0]);
        self.report_skip(&acquired, connection, &client, owner).await;
        Ok(acquired)
    }

    /// The work under a hold that begins now.
    fn work(&self) -> Work {
        Work {
            name: self.spec.skips.clone(),
            ttl: self.ttl,
            held_until: (!self.at_least.is_zero()).then(|| BootClock.now() + self.at_least),
            limits: (self.at_least, self.at_most),
            is_fenced: self.spec.fenced,
            finishes_on_stop: self.spec.job.finishes_on_stop,
            has_limited_starts: false,
            reservation: self.reservation(),
        }
    }

    /// Returns the name of the lock or pool that keeps this request waiting, given which locks are taken. A request for a pool
    /// waits only if all of its members are taken.
    pub(crate) fn blocker(&self, is_taken: impl Fn(&Name) -> bool) -> Option<&str> {
        if self.spec.kind == Kind::Pool {
            return self.locks.iter().all(is_taken).then(|| self.spec.names[0].as_str());
        }
        self.locks.iter().find(|name| is_taken(name)).map(Name::as_str)
    }

    /// Asks the engine whether a new owner would have to wait now. It takes no lock.
    pub async fn locked(self: Arc<Self>, connection: Arc<Connection>) -> Result<bool> {
        if self.spec.reservation.is_some() {
            let views = Box::pin(self.read_reservations(&connection)).await?;
            return Ok(views.iter().any(|view| view.state == ReservationState::InUse));
        }
        let needs_all = self.spec.kind != Kind::Pool;
        let (mut rest, mut size) = (&self.locks[..], 1);
        let client = connection.client(rest[0].as_str(), None).await?;
        let is_serial = client.info().is_service || client.info().own_queues;
        let size_max = if is_serial { SERIAL_READS_MAX } else { READS_MAX };
        // The groups grow, because the first names often decide, and some engines bill each read.
        while let Some(group) = rest.chunks(size).next() {
            let mut reads =
                FuturesOrdered::from_iter(group.iter().map(|name| self.is_taken(name, &connection)));
            while let Some(is_taken) = reads.next().await {
                if is_taken? == needs_all {
                    return Ok(needs_all);
                }
            }
            (rest, size) = (&rest[group.len()..], size_max.min(size * 10));
        }
        Ok(!needs_all)
    }

    async fn is_taken(&self, name: &Name, connection: &Connection) -> Result<bool> {
        let page = connection.client(name.as_str(), None).await?.inspect(Query::exactly(name)).await?;
        Ok(page.queue(name).is_some_and(|queue| {
            let is_shared = matches!(self.spec.kind, Kind::Read | Kind::Permits);
            let room = if is_shared { queue.capacity.saturating_sub(self.weight) } else { 0 };
            queue.claims.iter().map(|claim| u64::from(claim.weight)).sum::<u64>() > u64::from(room)
        }))
    }
}
