//! Finds out whether the server has restarted and lost claims of this engine, and starts the pause if
//! it has.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join, try_join_all};
use leasehold_core::kit::detach::detach_on_drop;
use leasehold_core::{ClaimId, Moment, Result, Token};
use redis::{RedisError, RedisResult};

use crate::connection::session::Session;
use crate::connection::setup::Server;
use crate::connection::setup::checks::Eviction;
use crate::connection::shared::claims::Known;
use crate::connection::shared::pause::PAUSE;
use crate::connection::shared::{Runs, Shared};
use crate::schema::keys::LockKey;
use crate::{error, wire};

/// How long the check may delay the reply that a claim is gone.
const GONE_DELAY_MAX: Duration = Duration::from_millis(500);

impl Shared {
    /// Adapts to these servers' eviction settings, and records their processes.
    pub(super) fn adopt(&self, runs: &mut Runs, servers: &[Server]) {
        let evicts = |server: &Server| Eviction::of(&server.facts).needs_persistent_queues();
        self.persistent.store(servers.iter().any(evicts), Ordering::Relaxed);
        runs.ids = servers.iter().map(|server| server.facts.get("run_id").to_owned()).collect();
    }

    /// Checks the server after a connection was lost. After an error, the check must be repeated.
    pub(super) async fn check_reconnected(&self, session: &Session) -> Result<()> {
        let restart = async { self.check_restart(session, &mut *self.runs.lock().await, true).await };
        let (watched, checked) = join(self.watch_pause(session), restart).await;
        let mut causes = [watched, checked].into_iter().filter_map(RedisResult::err);
        causes
            .find(|cause| self.is_temporary(cause))
            .map_or(Ok(()), |cause| Err(error::failed(&self.config, "connect", cause)))
    }

    /// Checks whether a restart explains why the server has reported these claims gone. It may have restarted behind a proxy
    /// that keeps the connection open, and in a cluster a renewal can precede the check after a reconnect.
    pub(crate) async fn check_gone(self: &Arc<Self>, session: Arc<Session>, gone: Vec<ClaimId>) {
        let shared = Arc::clone(self);
        let check = async move {
            let mut runs = shared.runs.lock().await;
            let is_unexpected = gone.iter().any(|id| shared.claims.expects(*id, shared.env.now()));
            if !is_unexpected || shared.check_restart(&session, &mut runs, false).await.is_ok() {
                gone.into_iter().for_each(|id| shared.claims.forget(id));
            }
        };
        // A waiter must not join again before the pause has begun, but a holder must learn of its loss soon.
        self.env.clock.in_time(self.env.now() + GONE_DELAY_MAX, detach_on_drop(&self.runtime, check)).await;
    }

    /// Whether a request that has failed in this way may succeed soon. A full server does not count, because it may stay
    /// full, and it grants no locks.
    fn is_temporary(&self, cause: &RedisError) -> bool {
        !error::has_code(cause, "OOM") && error::failed(&self.config, "connect", cause.clone()).is_transient()
    }

    async fn check_restart(&self, session: &Session, runs: &mut Runs, reconnected: bool) -> RedisResult<()> {
        let (servers, failure) = Server::read_all(session).await;
        if let Some(cause) = failure.filter(|cause| self.is_temporary(cause)) {
            return Err(cause);
        }
        let now = self.env.now();
        for Server { facts, .. } in &servers {
            let started = match (facts.get("run_id"), facts.number("uptime_in_seconds")) {
                // Any lost connection may be a restart of a server that hides these.
                ("", _) | (_, None) => reconnected.then_some(now),
                (id, _) if runs.ids.contains(id) => None,
                // The uptime is a difference of whole seconds. After a failover, it reaches back to before the claims.
                (_, Some(uptime)) => Some(now - Duration::from_secs(uptime.saturating_sub(1))),
            };
            runs.restarted = runs.restarted.max(started);
        }
        self.adopt(runs, &servers);
        let Some(restarted) = runs.restarted.filter(|restarted| now < *restarted + PAUSE) else {
            return Ok(());
        };
        let claims = self.claims.unconfirmed_since(restarted, now);
        let counters =
            try_join_all(claims.iter().map(|(id, known)| self.counter_if_missing(session, *id, known)))
                .await?;
        let has_only_snapshots = servers.iter().any(|server| server.facts.get("aof_enabled") == "0");
        let (mut ids, mut names) = (Vec::new(), Vec::new());
        for ((id, known), counter) in claims.into_iter().zip(counters) {
            match counter {
                None => self.claims.found(id, now),
                Some(counter) if is_lost(&known, counter, has_only_snapshots, now) => {
                    ids.push(id);
                    names.push(known.name);
                }
                Some(_) => {}
            }
        }
        if !ids.is_empty() {
            self.handoff.forget();
            self.start_pause(session, (restarted + PAUSE).since(now), &names).await?;
            ids.into_iter().for_each(|id| self.claims.forget(id));
            // Behind a proxy, nothing else tells the other holders.
            self.alarm.send_replace(());
        }
        Ok(())
    }

    /// `None` if the server has this claim, and otherwise the last token of its slot.
    async fn counter_if_missing(
        &self,
        session: &Session,
        id: ClaimId,
        known: &Known,
    ) -> RedisResult<Option<u64>> {
        let (script, lock_key) =
            (&self.scripts().find, LockKey::new(&self.config.prefix, known.name.as_str()));
        Ok(redis::from_redis_value(
            session.run(script, &wire::about(script, &lock_key, &id.hex()[..])).await?,
        )?)
    }
}

/// Whether the restart is why a claim is missing. The claim may also have expired, have been ended by an operator, or have
/// left through another instance of the lock service.
///
/// A counter below the claim's token proves a loss. A snapshot can also have the counter and lack the claim's renewals, which
/// leaves no trace, so there a live claim counts as lost if its owner has asked to renew it.
fn is_lost(known: &Known, counter: u64, has_only_snapshots: bool, now: Moment) -> bool {
    counter < known.token.map_or(1, Token::get)
        || has_only_snapshots && known.renewed && now < known.live_until
}
