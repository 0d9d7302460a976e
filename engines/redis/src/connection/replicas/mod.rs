//! Makes a request wait until the replicas have what its master has stored, because any of them may be promoted.
//!
//! The request itself runs as on a master without replicas. A *round* follows, on a second connection: a write, and `WAIT` for
//! that write. Replicas apply writes in order, so one round confirms all requests that ran before it. Each master has its own
//! rounds, one at a time. ADR 87 has the reasons.
//!
//! - `absence`: notices that a cluster has no replicas.
//! - `round`: runs one round.
//! - `monitors`: asks the Sentinels or the cluster whether requests may go on without a replica.
//! - `liveness`: decides which replicas are waited for.

mod absence;
mod liveness;
mod monitors;
mod round;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use leasehold_core::sync::Unpoisoned;
use leasehold_core::warnings::Reporter;
use leasehold_core::{Error, Moment, Outcome, Result, examine};
use redis::{ErrorKind, RedisError, RedisResult};
use tokio::sync::watch;

use crate::config::Address;
use crate::connection::replicas::absence::Absence;
pub(crate) use crate::connection::replicas::liveness::ACK_WITHIN;
use crate::connection::replicas::round::{Demand, Finding, Rounds};
use crate::connection::session::Session;
use crate::connection::shared::Shared;
use crate::error;
use crate::wire::origin::{History, Origin, Position};

/// The delay before the next round, if the last one has confirmed nothing although it did not wait.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Longer than it takes to drop a replica.
const LONG_PATIENCE: Duration = Duration::from_secs(10);

/// A request that has run on a master.
#[derive(Clone, Copy)]
pub(crate) struct Written<'a> {
    pub(crate) operation: &'static str,
    /// What errors call the data, such as `lock`.
    pub(crate) what: &'static str,
    pub(crate) slots: &'a [usize],
    pub(crate) origin: Option<&'a Arc<Origin>>,
    pub(crate) patience: Patience,
}

/// How long a request waits for a replica that is late.
#[derive(Clone, Copy)]
pub(crate) enum Patience {
    /// Half of the timeout, because its caller repeats it. The number is that of a round which [began early](Replicas::anticipate).
    Short(Option<u64>),
    /// The same for renewals of at most `ttl`. From `urgent_from` a lease would run out, so it goes on without the replica.
    Renewal { urgent_from: Moment, ttl: Duration },
    /// Until the replica has been dropped, because nobody repeats the request.
    Long,
}

/// How a wait for the replicas has ended.
pub(crate) enum Confirmed {
    Fully,
    /// Only an urgent renewal may go on. This is the error for the other claims of its batch.
    IfUrgent(Error),
}

/// The rounds of the server, or of each node of a cluster.
#[derive(Default)]
pub(crate) struct Replicas {
    barriers: Mutex<BTreeMap<Option<Address>, Arc<Barrier>>>,
    pub(crate) absence: Arc<Absence>,
    /// The last master that has answered a round in place of the request's, and the session of that request.
    stranger: Mutex<Option<(History, Weak<Session>)>>,
}

/// The rounds of one master, as one session has reached it.
struct Barrier {
    session: Weak<Session>,
    state: Mutex<State>,
    /// The result of the latest round. Each waiting request has a receiver.
    latest: watch::Sender<Option<Verdict>>,
}

struct State {
    /// How many rounds have begun.
    begun: u64,
    /// What the next round must cover, if a request has asked for one.
    demand: Option<Demand>,
    /// `None` while a task runs rounds.
    idle: Option<Rounds>,
}

#[derive(Clone)]
struct Verdict {
    round: u64,
    found: RedisResult<(Option<Position>, Finding)>,
}

impl std::fmt::Debug for Replicas {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replicas").finish_non_exhaustive()
    }
}

impl Replicas {
    /// Returns when a failover can no longer lose the request, or when no replica is left to wait for.
    ///
    /// # Errors
    /// `Unavailable` with an unknown outcome, if that exceeds its [`Patience`]. The request may be repeated.
    pub(crate) async fn confirm(
        &self,
        shared: &Arc<Shared>,
        session: &Arc<Session>,
        written: Written<'_>,
    ) -> Result<Confirmed> {
        let Written { operation, what, slots, origin, patience } = written;
        let (config, barrier) = (&shared.config, self.barrier(shared, session, origin));
        let mut verdicts = barrier.latest.subscribe();
        let (is_plain, now) = (config.target.is_plain(), shared.env.now());
        let ask = || barrier.ask(shared, session, slots, origin) + 1;
        // The first round that may cover the request, and whether it certainly does.
        let (mut first, mut is_asked) = match patience {
            Patience::Short(Some(early)) => (early, false),
            _ => (ask(), true),
        };
        verdicts.mark_changed();
        let (urgent_from, until) = match (config.wait_replicas, patience) {
            // The round in flight and the next one each end in time.
            (Some(_), _) => (Moment::NEVER, now + config.timeout * 2),
            (None, Patience::Short(_)) => (Moment::NEVER, now + config.timeout / 2),
            (None, Patience::Renewal { urgent_from, .. }) => (urgent_from, now + config.timeout / 2),
            (None, Patience::Long) => (Moment::NEVER, now + LONG_PATIENCE),
        };
        let until = if is_plain { until.min(urgent_from) } else { until };
        let failed =
            |cause: RedisError| error::failed(config, operation, cause).with_outcome(Outcome::Unknown);
        let (mut needed, mut failure) = (None, None);
        loop {
            let changed = session.unless_replaced(async { Ok(verdicts.changed().await) });
            match shared.env.clock.in_time(until, changed).await {
                Some(changed) => drop(changed.map_err(failed)?),
                None => {
                    let failure =
                        failure.unwrap_or_else(|| error::unreplicated(operation, what, config, None));
                    let is_urgent = is_plain && shared.env.now() >= urgent_from;
                    return if is_urgent { Ok(Confirmed::IfUrgent(failure)) } else { Err(failure) };
                }
            }
            let verdict = verdicts.borrow_and_update().clone().filter(|verdict| verdict.round >= first);
            let Some(Verdict { found, .. }) = verdict else { continue };
            if !std::mem::replace(&mut is_asked, true) {
                if origin.is_some_and(|origin| is_complete_after(&found, origin.position)) {
                    return Ok(Confirmed::Fully);
                }
                first = ask();
                continue;
            }
            let (position, finding) = match found {
                Ok(found) => found,
                // An idle connection may have been closed, and the next round opens a new one.
                Err(cause) if cause.code().is_none() || config.wait_replicas.is_none() => {
                    failure = Some(failed(cause));
                    continue;
                }
                Err(cause) => return Err(failed(cause)),
            };
            if let Some((at, _)) = position.zip(origin).filter(|(at, it)| at.history != it.position.history) {
                if is_plain && config.wait_replicas.is_none() && self.is_sharded(at.history, session) {
                    let message = "several masters answer at this address, so grants do not wait for replicas, and a failover \
                                   can lose locks";
                    let remedy = "set `wait_replicas`, or use `redis+cluster://`";
                    Reporter::default().warn(examine::Finding::new(
                        "replication",
                        examine::Severity::Warning,
                        message,
                        remedy,
                    ));
                    shared.stop_waiting();
                    return Ok(Confirmed::Fully);
                }
                session.set_broken();
                return Err(failed((ErrorKind::Io, "another server answers in place of the master").into()));
            }
            let needed = Some(*needed.get_or_insert(position.map_or(0, |at| at.offset)));
            match finding {
                Finding::Unsupported => {
                    shared.stop_waiting();
                    return Ok(Confirmed::Fully);
                }
                Finding::Count(count) if Some(count) >= config.wait_replicas => return Ok(Confirmed::Fully),
                Finding::Count(count) => return Err(error::too_few_replicas(operation, what, config, count)),
                Finding::Replicas { progress, vouch } => {
                    let live_have_it = progress.live >= needed;
                    if progress.all >= needed || live_have_it && vouch.is_heard {
                        return Ok(Confirmed::Fully);
                    }
                    let laggard = progress.laggard.as_deref().map(|name| (name, live_have_it));
                    let error = error::unreplicated(operation, what, config, laggard);
                    // A short lease cannot wait until the monitors hear from the master again. But it may end before they could
                    // replace it.
                    let is_safe = matches!(patience, Patience::Renewal { ttl, .. } if ttl < vouch.safe_for);
                    if (vouch.is_heard || is_safe) && shared.env.now() >= urgent_from {
                        return Ok(Confirmed::IfUrgent(error));
                    }
                    failure = Some(error);
                }
            }
        }
    }

    /// Begins a round for a join that has just been sent, unless one is running. If the join reaches the master first, as it
    /// usually does, that saves a round trip. Returns the round's number.
    pub(crate) fn anticipate(
        &self,
        shared: &Arc<Shared>,
        session: &Arc<Session>,
        slot: usize,
    ) -> Option<u64> {
        let barrier = self.barrier(shared, session, None);
        let is_idle = barrier.state().idle.is_some();
        is_idle.then(|| barrier.ask(shared, session, &[slot], None) + 1)
    }

    /// Records that the master with this history has answered a round in place of a request's. If it has done so before a
    /// reconnect too, the address leads to several shards, and one round cannot cover them.
    fn is_sharded(&self, history: History, session: &Arc<Session>) -> bool {
        let session = Arc::downgrade(session);
        let earlier = self.stranger.lock().unpoisoned().replace((history, session.clone()));
        earlier.is_some_and(|(earlier, used)| earlier == history && !used.ptr_eq(&session))
    }

    fn barrier(&self, shared: &Shared, session: &Arc<Session>, origin: Option<&Arc<Origin>>) -> Arc<Barrier> {
        let (mut all, node) =
            (self.barriers.lock().unpoisoned(), origin.and_then(|origin| origin.node.clone()));
        if let Some(barrier) = all.get(&node).filter(|it| it.session.as_ptr() == Arc::as_ptr(session)) {
            return Arc::clone(barrier);
        }
        all.retain(|_, barrier| barrier.session.strong_count() > 0);
        let state = State { begun: 0, demand: None, idle: Some(Rounds::new(shared, session, node.clone())) };
        let barrier = Barrier {
            session: Arc::downgrade(session),
            state: state.into(),
            latest: watch::Sender::new(None),
        };
        Arc::clone(all.entry(node).insert_entry(Arc::new(barrier)).get())
    }
}

/// Whether a round has run after the script that began at `request`, and all replicas have that. Scripts are atomic, so the
/// master's offset can have risen only by the script or after it.
fn is_complete_after(found: &RedisResult<(Option<Position>, Finding)>, request: Position) -> bool {
    let Ok((Some(at), Finding::Replicas { progress, .. })) = found else { return false };
    at.history == request.history && at.offset > request.offset && progress.all >= Some(at.offset)
}

impl Barrier {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    /// Asks for a further round, and returns how many have begun before it.
    fn ask(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        session: &Arc<Session>,
        slots: &[usize],
        origin: Option<&Arc<Origin>>,
    ) -> u64 {
        let mut state = self.state();
        let demand = state.demand.get_or_insert_default();
        demand.slots.extend(slots);
        demand.origin = origin.cloned().or(demand.origin.take());
        if let Some(rounds) = state.idle.take() {
            shared.runtime.spawn(Arc::clone(self).run(Arc::clone(shared), Arc::clone(session), rounds));
        }
        state.begun
    }

    /// Runs rounds while requests wait, and until each late replica has recovered or is dropped.
    async fn run(self: Arc<Self>, shared: Arc<Shared>, session: Arc<Session>, mut rounds: Rounds) {
        let mut repeats = false;
        loop {
            let (round, demand) = {
                let mut state = self.state();
                if state.demand.is_none() && !repeats {
                    rounds.rest();
                    state.idle = Some(rounds);
                    return;
                }
                state.begun += 1;
                (state.begun, state.demand.take().unwrap_or_default())
            };
            let began = shared.env.now();
            let found = rounds.run(&shared, &session, demand).await;
            let (is_pending, is_blocked) = match &found {
                Ok((_, Finding::Replicas { progress, vouch })) => (progress.is_pending, !vouch.is_heard),
                Ok(_) => (false, false),
                Err(_) => (false, true),
            };
            self.latest.send_replace(Some(Verdict { round, found }));
            if is_blocked && !is_pending {
                shared.env.clock.sleep_until(began + RETRY_AFTER).await;
            }
            // The engine has been closed if only this task has the barrier.
            repeats =
                is_pending && Arc::strong_count(&self) > 1 || is_blocked && self.latest.receiver_count() > 0;
        }
    }
}
