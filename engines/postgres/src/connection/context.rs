//! The state that all connections of an engine share, and the delivery of grants to waiting claims.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use leasehold_core::clock::InTime;
use leasehold_core::kit::handoff::Handoff;
use leasehold_core::kit::inbox::Inbox;
use leasehold_core::kit::sql_table::Stalls;
use leasehold_core::kit::sql_table::monitor::Monitor;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::warnings::Reporter;
use leasehold_core::{ClaimId, Env, Error, Hint, Moment, Result, Token};
use tokio::runtime::Handle;

use crate::config::Config;
use crate::connection::grants::Grants;
use crate::connection::login::Connector;
use crate::error::{self, PgResult};
use crate::schema::Database;

/// What all connections of an engine share.
pub(crate) struct Context {
    pub(crate) config: Config,
    /// The servers' addresses, for error messages.
    pub(crate) address: String,
    pub(crate) env: Env,
    pub(crate) connector: Connector,
    /// Delivers hints to the claims that are being watched.
    pub(crate) inbox: Inbox,
    pub(crate) stalls: Stalls,
    pub(crate) monitor: Monitor,
    /// The known successors of this engine's claims, for local handoffs.
    pub(crate) handoff: Handoff,
    grants: Mutex<Grants>,
    pub(crate) runtime: Handle,
    /// The `NOTIFY` channel on which this engine learns of grants.
    pub(crate) channel: String,
    /// Where the tables are, and the highest token that this engine has seen.
    pub(crate) db: Database,
    /// Warns if the login has changed to a user who has a different default database.
    pub(crate) other_database: Reporter,
    pub(crate) server_is_full: Reporter,
    /// Why the kind of the pooler could not be detected, if transaction pooling is only assumed.
    pub(crate) unknown_pooler: OnceLock<Error>,
}

impl Context {
    pub(crate) fn new(mut config: Config, env: Env, channel: String) -> Result<Arc<Self>> {
        config.check()?;
        config.logins = config.logins.opened(config.login());
        Ok(Arc::new(Self {
            address: config.address(),
            connector: Connector::new(&config)?,
            inbox: Inbox::default(),
            stalls: Stalls::new(env.clone(), config.timeout),
            monitor: Monitor::new(env.clone(), Handle::current()),
            handoff: Handoff::default(),
            grants: Mutex::default(),
            runtime: Handle::current(),
            db: Database::new(&config),
            other_database: Reporter::default(),
            server_is_full: Reporter::default(),
            unknown_pooler: OnceLock::new(),
            channel,
            config,
            env,
        }))
    }

    /// Awaits a request that is part of connecting, for at most the request timeout, and converts its error.
    pub(crate) async fn step<T>(&self, step: impl Future<Output = PgResult<T>>) -> Result<T> {
        self.step_of("connect", step).await
    }

    /// Awaits a request that is part of `operation`, for at most the request timeout, and converts its error.
    pub(crate) async fn step_of<T>(
        &self,
        operation: &'static str,
        step: impl Future<Output = PgResult<T>>,
    ) -> Result<T> {
        let answer = self.in_time(step).await.ok_or_else(|| error::timed_out(operation, &self.address))?;
        answer.map_err(|e| error::request(operation, &self.address, e))
    }

    /// Awaits `event`, or returns `None` after the request timeout.
    pub(crate) fn in_time<F: Future>(&self, event: F) -> InTime<'_, F> {
        self.env.clock.in_time(self.env.now() + self.config.timeout, event)
    }

    /// Hands the lock of the released claim `id` to its successor, if the successor waits in this engine. Returns whether it
    /// did.
    pub(crate) fn hand_off_locally(&self, id: ClaimId) -> bool {
        let Some((next, token)) = self.handoff.goes(id, self.env.now()) else { return false };
        self.inbox.deliver(next, Hint::Held(token));
        true
    }

    /// Notifies a claim of its grant. If the grant [cannot be trusted](super::grants) yet, it tells the claim to recheck
    /// with the server instead.
    pub(crate) fn notify_grant(&self, id: ClaimId, token: Token) {
        // Keep `grants` locked until the hint is delivered. Otherwise this `Look` could overwrite a `Held` that
        // `acknowledge` delivers in between.
        let mut grants = self.grants();
        if grants.notified(id, token, self.env.now()) {
            self.deliver_grant(id, token);
        } else {
            self.inbox.deliver(id, Hint::Look);
        }
    }

    /// Records a waiter's durable queue position, from the reply to a request that was sent at the time `sent`. If the grant
    /// for that position has already been notified, this delivers it now.
    pub(crate) fn acknowledge(&self, id: ClaimId, token: Token, (sent, now): (Moment, Moment)) {
        if self.grants().acknowledged(id, token, (sent, now)) {
            self.deliver_grant(id, token);
        }
    }

    fn deliver_grant(&self, id: ClaimId, token: Token) {
        self.handoff.holds(id, token, self.env.now());
        self.inbox.deliver(id, Hint::Held(token));
    }

    fn grants(&self) -> MutexGuard<'_, Grants> {
        self.grants.lock().unpoisoned()
    }
}
