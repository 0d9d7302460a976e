//! [`Service`], the state that all requests share, and the reads that it makes from the engine.
//!
//! - [`turns`]: waits for a *turn*, a permit for costly work, before a read, a scrape, a dashboard overview or a batch.
//! - [`listing`]: scans all locks, and samples contention for the dashboard.
//! - [`jobs`]: scans the job records.
//! - [`gauges`]: renders the metrics for a scrape.
//! - [`outage`]: detects and logs an engine's outages. [`health`] has the state for that.
//! - [`throttle`]: rate-limits warnings.

mod gauges;
mod health;
mod jobs;
pub(crate) mod listing;
mod outage;
mod throttle;
mod turns;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hashbrown::{HashMap, HashSet};
use leasehold::remote::wire::Problem;
use leasehold::{Engine, EngineInfo, Env, Error, ErrorKind, Moment, Name, Outcome, Result, Route};
use leasehold_core::kit::forward::{Limiter, Removals};
use tokio::sync::watch;

use crate::access::{Access, Principal};
use crate::config::Config;
use crate::state::claims::Claims;
use crate::state::history::History;
use crate::state::jobs::JobRecords;
use crate::state::listings::Listings;
use crate::state::load::Load;
use crate::state::metrics::Metrics;
use crate::state::snapshot::{Cache, Snapshot};
use crate::state::waiters::Waiters;
use crate::tokens::right::Right;
use health::Health;

/// How long the engine may take to answer. After that, the outcome of the request is unknown.
pub(crate) const ENGINE_TIMEOUT: Duration = Duration::from_secs(5);

/// A kind of request to the engine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Join,
    Refresh,
    Leave,
    Read,
    /// A read of many locks. It may need more permissions on the engine's server than locking does.
    Scan,
}

impl Verb {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Join => "join",
            Self::Refresh => "refresh",
            Self::Leave => "leave",
            Self::Read | Self::Scan => "inspect",
        }
    }

    fn is_read(self) -> bool {
        matches!(self, Self::Read | Self::Scan)
    }
}

pub(crate) struct Service {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) env: Env,
    pub(crate) config: Config,
    /// This replica's random id. If only this replica can serve a claim, the client gets this id as the claim's `home`. It is
    /// empty if the engines let any replica serve every claim.
    pub(crate) home: String,
    /// The digest of the engine's settings, or a random text if there is none.
    pub(crate) engine_digest: String,
    pub(crate) access: Access,
    pub(crate) claims: Claims,
    /// The removals of claims whose key this replica has generated and given to no caller.
    /// Each lane has its own, because they back off from an engine that fails.
    pub(crate) removals: Vec<Removals>,
    pub(crate) load: Load,
    /// Limits the joins in flight. There is one limiter for each *lane*, a set of lock names that depend on the same servers, so
    /// that an engine that hangs delays no other engine.
    pub(crate) limiters: Vec<Limiter>,
    /// The outage state of each lane.
    health: Vec<Health>,
    pub(crate) waiters: Waiters,
    /// The locks whose waiters have renewed since the last search for ended reservations.
    pub(crate) awaited: Mutex<HashSet<Name>>,
    listing: Cache<Snapshot>,
    pub(crate) listings: Listings,
    /// The latest scan of the jobs for each list of prefixes, so that one team's jobs neither displace nor delay another's.
    job_scans: Mutex<HashMap<Vec<String>, Arc<JobRecords>>>,
    pub(crate) metrics: Metrics,
    pub(crate) history: History,
    /// For each cause of a warning: when it may be logged again, and how many warnings have been omitted since the last one.
    throttled: Mutex<HashMap<String, (Moment, u64)>>,
    stopping: watch::Sender<bool>,
}

/// The engine that serves a lock name, and the name's route if the service has routes.
pub(crate) struct Target<'a> {
    pub(crate) route: Option<Arc<Route>>,
    engine: &'a EngineInfo,
}

impl Target<'_> {
    pub(crate) fn info(&self) -> &EngineInfo {
        self.route.as_ref().map_or(self.engine, |route| &route.info)
    }
}

impl Service {
    pub(crate) fn new(engine: Arc<dyn Engine>, config: Config) -> Result<Self> {
        leasehold_core::kit::forward::disable_local_handoff();
        let env = Env::system();
        let routes = engine.router().map(|router| router.routes()).unwrap_or_default();
        let routed = engine.router().map(|router| router.lanes()).unwrap_or_default();
        let (lanes, info) =
            (routed.len().max(1), |nth: usize| routed.get(nth).map_or(engine.info(), |lane| &lane.info));
        let portable = engine.info().portable_claims && routes.iter().all(|route| route.info.portable_claims);
        let access = Access::new(&config)?;
        let random = || format!("{:016x}", env.rng.next() as u64);
        Ok(Self {
            home: if portable { String::new() } else { random() },
            engine_digest: config.engine_digest.clone().unwrap_or_else(random),
            claims: Claims::new(config.limits.claims),
            removals: (0..lanes).map(|_| Removals::default()).collect(),
            load: Load::new(&config.limits, &access, lanes),
            limiters: (0..lanes).map(|nth| Limiter::new(info(nth), Arc::clone(&env.clock))).collect(),
            health: (0..lanes).map(|_| Health::default()).collect(),
            waiters: Waiters::new(engine.info().window),
            awaited: Mutex::default(),
            listing: Cache::new(),
            listings: Listings::default(),
            job_scans: Mutex::default(),
            metrics: Metrics::new(&engine, &config)?,
            history: History::default(),
            stopping: watch::Sender::new(false),
            throttled: Mutex::default(),
            access,
            engine,
            env,
            config,
        })
    }

    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) if no route matches the name.
    pub(crate) fn target(&self, name: &Name) -> Result<Target<'_>> {
        let route = self.engine.router().map(|router| router.route(name)).transpose()?;
        Ok(Target { route, engine: self.engine.info() })
    }

    /// Checks that a name is valid, that the principal has the right on it, and that it has a route.
    pub(crate) fn check_name(
        &self,
        principal: &Principal,
        right: Right,
        name: &str,
    ) -> Result<Name, Problem> {
        let name = Name::new(name)?;
        principal.authorize(right, name.as_str())?;
        self.target(&name)?;
        Ok(name)
    }

    /// The outage state of the engine that serves this name. Returns `None` if the service has routes, and the name is absent or
    /// matches none of them.
    fn health_of(&self, name: Option<&Name>) -> Option<(&Health, Target<'_>)> {
        let target = match self.engine.router() {
            Some(_) => self.target(name?).ok()?,
            None => Target { route: None, engine: self.engine.info() },
        };
        Some((self.health.get(target.route.as_ref().map_or(0, |route| route.lane))?, target))
    }

    /// The limiter for requests to the engine that serves this name. A name that matches no route gets the first limiter; the
    /// engine rejects its request anyway.
    pub(crate) fn limiter(&self, name: &Name) -> &Limiter {
        self.lane_of(Some(name)).and_then(|lane| self.limiters.get(lane)).unwrap_or(&self.limiters[0])
    }

    /// The removals for the engine that serves this name.
    pub(crate) fn removals(&self, name: &Name) -> &Removals {
        self.lane_of(Some(name)).and_then(|lane| self.removals.get(lane)).unwrap_or(&self.removals[0])
    }

    /// Awaits an engine request for at most [`ENGINE_TIMEOUT`].
    pub(crate) async fn in_time<T>(
        &self,
        operation: &'static str,
        call: impl Future<Output = T>,
    ) -> Result<T> {
        let answer = self.env.clock.in_time(self.env.now() + ENGINE_TIMEOUT, call).await;
        answer.ok_or_else(|| unanswered(operation))
    }

    /// Awaits the event of a long poll. Returns `None` at `until`, or as soon as the service begins to stop.
    pub(crate) async fn long_poll<T>(&self, until: Moment, event: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            result = self.env.clock.in_time(until, event) => result,
            () = self.stopping() => None,
        }
    }

    /// Ends all long polls.
    pub(crate) fn stop(&self) {
        self.stopping.send_replace(true);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Resolves when the service begins to stop.
    pub(crate) async fn stopping(&self) {
        // `wait_for` cannot fail, because the sender lives as long as `self`.
        drop(self.stopping.subscribe().wait_for(|stopping| *stopping).await);
    }

    pub(crate) fn log(&self, level: log::Level, line: &str) {
        (self.config.log)(level, line);
    }
}

/// The error for an engine request that has timed out, and may or may not have taken effect.
pub(crate) fn unanswered(operation: &'static str) -> Error {
    Error::new(ErrorKind::Unavailable, operation, "the engine did not answer in time; repeat the request")
        .with_outcome(Outcome::Unknown)
}
