//! Finds out whether a restart or a failover has lost claims of this engine, and starts the pause if one has.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join, try_join_all};
use leasehold_core::kit::detach::detach_on_drop;
use leasehold_core::{ClaimId, Result, Token};
use redis::{RedisError, RedisResult};

use crate::connection::session::Session;
use crate::connection::setup::Server;
use crate::connection::setup::checks::Eviction;
use crate::connection::shared::claims::Known;
use crate::connection::shared::pause::PAUSE;
use crate::connection::shared::{Runs, Shared};
use crate::schema::keys::LockKey;
use crate::wire::origin::{History, Position};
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
        self.cannot_wait.store(false, Ordering::Relaxed);
        let restart = async { self.check_restart(session, &mut *self.runs.lock().await, true).await };
        let (watched, checked) = join(self.watch_pause(session), restart).await;
        let mut causes = [watched, checked].into_iter().filter_map(RedisResult::err);
        causes
            .find(|cause| self.is_temporary(cause))
            .map_or(Ok(()), |cause| Err(error::failed(&self.config, "connect", cause)))
    }

    /// Checks whether a restart or a failover explains why the server has reported these claims gone. Either may have
    /// happened behind a proxy that keeps the connection open. In a cluster, a renewal can also precede the check after a reconnect.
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
        let restarted = runs.restarted.filter(|restarted| now < *restarted + PAUSE);
        let precedes_restart = |known: &Known| restarted.is_some_and(|restarted| known.confirmed < restarted);
        let claims =
            self.claims.expected(now, |known| precedes_restart(known) || replaced(known, &servers).is_some());
        let counters =
            try_join_all(claims.iter().map(|(id, known)| self.counter_if_missing(session, *id, known)))
                .await?;
        let has_only_snapshots = servers.iter().any(|server| server.facts.get("aof_enabled") == "0");
        let (mut ids, mut names) = (Vec::new(), Vec::new());
        // The time of a failover is not known, so its pause counts from now.
        let mut began = restarted.unwrap_or(now);
        for ((id, known), counter) in claims.into_iter().zip(counters) {
            let Some(counter) = counter else {
                self.claims.found(id, now);
                continue;
            };
            let is_behind = counter < known.token.map_or(1, Token::get);
            // A snapshot can have the counter and lack the claim's renewals, which leaves no trace.
            let may_lack_renewals = has_only_snapshots && known.renewed && now < known.live_until;
            // Without such evidence the claim may have expired, have been ended by an operator, or have left through another
            // instance of the lock service.
            let is_lost_in_restart = precedes_restart(&known) && (is_behind || may_lack_renewals);
            let is_lost_in_failover = !is_lost_in_restart
                && replaced(&known, &servers).is_some_and(|at| is_cut_off(at, &servers).unwrap_or(is_behind));
            if is_lost_in_failover {
                began = now;
            }
            if is_lost_in_restart || is_lost_in_failover {
                ids.push(id);
                names.push(known.name);
            }
        }
        if !ids.is_empty() {
            self.handoff.forget();
            self.start_pause(session, (began + PAUSE).since(now), &names).await?;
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

/// The position at which a holder's claim was last confirmed, if none of these servers is the master that confirmed it.
fn replaced(known: &Known, servers: &[Server]) -> Option<Position> {
    let differs = |at: &Position, id: &str| !id.is_empty() && History::of(id) != at.history;
    let is_replaced =
        |at: &Position| servers.iter().all(|server| differs(at, server.facts.get("master_replid")));
    known.token.and(known.position).filter(is_replaced)
}

/// Whether the promoted replica lacks the write that followed this position. `None` if none of these servers continues that
/// master's history.
fn is_cut_off(at: Position, servers: &[Server]) -> Option<bool> {
    let heir = servers.iter().find(|server| History::of(server.facts.get("master_replid2")) == at.history)?;
    // This field is the number of the first byte that the replica has not received.
    Some(heir.facts.number("second_repl_offset")? <= at.offset + 1)
}
