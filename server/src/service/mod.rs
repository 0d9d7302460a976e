//! The state that all requests share.

mod gauges;
pub(crate) mod listing;
pub(crate) mod outage;
mod throttle;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold::{Engine, EngineInfo, Env, Error, ErrorKind, Moment, Name, Outcome, Result, Route};
use leasehold_core::kit::forward::Limiter;
use tokio::sync::watch;

use crate::access::Access;
use crate::config::Config;
use crate::state::claims::Claims;
use crate::state::history::History;
use crate::state::jobs::Scans;
use crate::state::load::Load;
use crate::state::metrics::Metrics;
use crate::state::waiters::Waiters;
use listing::{Cache, Snapshot};
use outage::Health;
use throttle::Throttle;

/// How long the engine may take to answer. After that, the outcome of the request is unknown.
pub(crate) const ENGINE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Service {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) env: Env,
    pub(crate) config: Config,
    /// This replica's id; empty if no claim is ever bound to it.
    pub(crate) home: String,
    pub(crate) access: Access,
    pub(crate) claims: Claims,
    pub(crate) load: Load,
    /// By lane, so that an engine that hangs delays no other.
    limiters: Vec<Limiter>,
    /// By lane.
    health: Vec<Health>,
    pub(crate) waiters: Waiters,
    pub(crate) listing: Cache<Snapshot>,
    pub(crate) jobs: Scans,
    pub(crate) metrics: Metrics,
    pub(crate) history: History,
    pub(crate) throttle: Throttle,
    stopping: watch::Sender<bool>,
}

/// The engine that has one name, and the name's route if there are routes.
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
        crate::engine::check_all(&*engine)?;
        leasehold_core::kit::forward::disable_local_handoff();
        let env = Env::system();
        let routes = engine.router().map(|router| router.routes()).unwrap_or_default();
        let routed = engine.router().map(|router| router.lanes()).unwrap_or_default();
        let (lanes, info) =
            (routed.len().max(1), |nth: usize| routed.get(nth).map_or(engine.info(), |lane| &lane.info));
        let portable = engine.info().portable_claims && routes.iter().all(|route| route.info.portable_claims);
        let access = Access::new(&config)?;
        Ok(Self {
            home: if portable { String::new() } else { format!("{:016x}", env.rng.next() as u64) },
            claims: Claims::new(config.limits.claims),
            load: Load::new(&config.limits, &access, lanes),
            limiters: (0..lanes).map(|nth| Limiter::new(info(nth), Arc::clone(&env.clock))).collect(),
            health: (0..lanes).map(|_| Health::default()).collect(),
            waiters: Waiters::new(engine.info().window),
            listing: Cache::new(),
            jobs: Scans::default(),
            metrics: Metrics::new(&engine, &config)?,
            history: History::default(),
            stopping: watch::Sender::new(false),
            throttle: Throttle::default(),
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

    /// The health of this name's lane. A request without a name has a lane only if there are no routes.
    pub(crate) fn health_of(&self, name: Option<&Name>) -> Option<(&Health, Target<'_>)> {
        let target = match self.engine.router() {
            Some(_) => self.target(name?).ok()?,
            None => Target { route: None, engine: self.engine.info() },
        };
        Some((self.health.get(target.route.as_ref().map_or(0, |route| route.lane))?, target))
    }

    /// The limiter of this name's lane. A name without a route gets the first, and the engine refuses it.
    pub(crate) fn limiter(&self, name: &Name) -> &Limiter {
        let route = self.target(name).ok().and_then(|target| target.route);
        route.and_then(|route| self.limiters.get(route.lane)).unwrap_or(&self.limiters[0])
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
        // The sender lives as long as `self`.
        drop(self.stopping.subscribe().wait_for(|stopping| *stopping).await);
    }

    pub(crate) fn log(&self, level: log::Level, line: &str) {
        (self.config.log)(level, line);
    }
}

pub(crate) fn unanswered(operation: &'static str) -> Error {
    Error::new(ErrorKind::Unavailable, operation, "the engine did not answer in time; repeat the request")
        .with_outcome(Outcome::Unknown)
}

/// Locks a table. No code panics between two changes to a table that belong together, so a poisoned one is still valid.
pub(crate) fn lock<T>(table: &Mutex<T>) -> MutexGuard<'_, T> {
    table.lock().unwrap_or_else(PoisonError::into_inner)
}
