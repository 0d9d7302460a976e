//! The engine. Each operation runs one Lua script, or several.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::claim::{ClaimId, ClaimRef, Leave, Manner, Refresh};
use leasehold_core::engine::{
    Alarms, Batch, ClockKind, Durability, Engine, EngineInfo, Hint, Hints, Left, Lifeline, Page, Query,
    Reach, Refusal, Reply, Standing, Swap, TokensRise, Validity, Wakeups, no_alarms,
};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::kit::detach::detach_on_drop;
use leasehold_core::{Claim, Env, Result};
use redis::{Cmd, Value};
use tokio::sync::Semaphore;

use crate::config::{Config, Target};
use crate::connection::reconnect::{self, SharedConnection};
use crate::connection::session::Session;
use crate::error;
use crate::error::acl::{self, Denial, Missing};
use crate::listing;
use crate::queue::fast_path::FastPathClaims;
use crate::schema::script::{self, Script, Scripts};
use crate::schema::slot_set::Bits;
use crate::wire::{self, LockKey, StandingReply};

/// The most claims that one script renews: about a millisecond of the server's time.
const REFRESH_MAX: usize = 200;

/// An engine that stores locks in Redis or Valkey.
///
/// Clones share one connection.
#[derive(Clone, Debug)]
pub struct Redis {
    inner: Arc<Inner>,
}

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) connection: SharedConnection,
    pub(crate) scripts: &'static Scripts,
    info: EngineInfo,
    /// The server's `run_id`.
    run_id: Option<String>,
    /// Whether it is a node of a quorum.
    pub(crate) as_node: bool,
    /// Whether the server sends an event when another library's key is removed.
    keyspace_events: bool,
    /// Slots in which the last join had to wait. The next join there skips the fast path.
    busy: Bits,
    /// Bounds the size of the replies to `inspect` that are in flight.
    pub(crate) inspections: Semaphore,
    /// The claims on the cluster's fast path; `None` outside a cluster.
    pub(crate) alone: Option<FastPathClaims>,
}

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = EngineInfo::least("redis");
    info.reach = Reach::Network;
    info.durability = Durability::AsyncReplicated;
    info.clock = ClockKind::ServerWall;
    info.wakeups = Wakeups::Push;
    info.validity = Validity::Estimated;
    info.ttl_min = Duration::from_millis(100);
    info.batch_max = 10_000;
    // A local handoff needs successors that have already joined, and many of them to cover a round trip.
    info.window = 128;
    info.shared = true;
    info.at_least = true;
    info.portable_claims = true;
    info.raise = true;
    info.tokens_rise = TokensRise::ClockAhead;
    info
});

/// What this engine can do and guarantees. A connected engine reports a lower durability if its server does not provide this one.
pub fn info() -> &'static EngineInfo {
    &INFO
}

impl Redis {
    /// Connects to a server.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) if the server's set-up is unusable
    /// or the database does not exist; [`Denied`](leasehold_core::ErrorKind::Denied) for a wrong password;
    /// [`Unavailable`](leasehold_core::ErrorKind::Unavailable) if the server does not answer.
    ///
    /// # Cancel safety
    /// Dropping the future closes any connection that it has opened.
    pub async fn open(config: Config, env: Env) -> Result<Self> {
        Self::connect(config, env, false).await
    }

    /// Connects to one node of a quorum. If the server does not answer, the engine retries in the background, and
    /// requests fail as `Unavailable` until it has connected.
    ///
    /// # Errors
    /// As [`open`](Self::open), except that a server that does not answer is not an error.
    ///
    /// # Cancel safety
    /// Dropping the future closes any connection that it has opened.
    pub async fn open_node(config: Config, env: Env) -> Result<Self> {
        Self::connect(config, env, true).await
    }

    /// Whether the engine is connected to the server now.
    pub fn is_connected(&self) -> bool {
        self.inner.connection.is_connected()
    }

    /// The server's `run_id`, which is the same at every address of one server. `None` if the server was down when the
    /// engine was opened, or denies `INFO`.
    pub fn run_id(&self) -> Option<&str> {
        self.inner.run_id.as_deref()
    }

    async fn connect(mut config: Config, env: Env, as_node: bool) -> Result<Self> {
        config.load_tls()?;
        config.access.open_logins();
        let cluster = matches!(config.target, Target::Cluster(_));
        let mut info = INFO.clone();
        info.engine = config.engine();
        info.warnings.clone_from(&config.warnings);
        let (connection, found) = SharedConnection::open(config, env, as_node).await?;
        let run_id = found.run_id();
        info.warnings.extend(found.warnings);
        info.durability = found.durability;
        let scripts = if cluster { &*script::CLUSTER } else { &*script::ONE };
        let keyspace_events = found.keyspace_events;
        Ok(Self {
            inner: Arc::new(Inner {
                connection,
                scripts,
                info,
                run_id,
                as_node,
                keyspace_events,
                busy: Bits::default(),
                inspections: Semaphore::new(listing::AT_ONCE.into()),
                alone: cluster.then(FastPathClaims::default),
            }),
        })
    }
}

impl Inner {
    pub(crate) fn config(&self) -> &Config {
        &self.connection.shared.config
    }

    pub(crate) fn lock_key(&self, name: &str) -> LockKey {
        LockKey::new(&self.config().prefix, name)
    }

    /// Runs a script.
    pub(crate) async fn run(
        &self,
        operation: &'static str,
        session: &Session,
        script: &Script,
        cmd: &Cmd,
        lock_key: &LockKey,
    ) -> Result<Value> {
        match session.run(script, cmd).await {
            Ok(value) => Ok(value),
            Err(error) => Err(self.explain(operation, session, lock_key, error).await),
        }
    }

    /// Runs a script whose writes must reach `wait_replicas` replicas, and returns how many are missing.
    pub(crate) async fn run_held(
        &self,
        session: &Session,
        script: &Script,
        cmd: &Cmd,
    ) -> redis::RedisResult<(Value, u32)> {
        let replicas = self.config().wait_replicas;
        if replicas == 0 {
            return Ok((session.run(script, cmd).await?, 0));
        }
        let (value, have) = session.run_replicated(script, cmd).await?;
        Ok((value, replicas.saturating_sub(have)))
    }

    /// Converts an error. It asks the server for details if a key has the wrong type or an ACL denies a
    /// command.
    async fn explain(
        &self,
        operation: &'static str,
        session: &Session,
        lock_key: &LockKey,
        error: redis::RedisError,
    ) -> leasehold_core::Error {
        let config = self.config();
        if error::says(&error, "WRONGTYPE")
            && let Ok(Value::SimpleString(kind)) = session.send(redis::cmd("TYPE").arg(&lock_key.key)).await
        {
            return error::wrong_type(operation, &config.target.to_string(), &lock_key.key, &kind);
        }
        let reason = error::reason(&error).unwrap_or_default();
        if let Some(denial) = Denial::of(&reason).filter(|denial| denial.missing == Missing::UnnamedCommand) {
            let rights = acl::missing_commands(session, lock_key).await;
            return denial.error_naming(operation, &rights).with("server", &config.target).with_source(error);
        }
        reconnect::failed(config, operation, error)
    }

    fn join(self: &Arc<Self>, claims: &[Claim], is_try: bool) -> Reply<Standing> {
        let (inner, claims) = (Arc::clone(self), Batch::from(claims));
        Reply::later(async move {
            match &claims[..] {
                [claim] => Batch::from_buf([inner.join_one(claim, is_try, true).await]),
                claims => {
                    join_all(claims.iter().map(|claim| inner.join_one(claim, is_try, false))).await.into()
                }
            }
        })
        .passive(self.is_passive())
    }

    /// A successful join or leave ends by reading a channel. With `wait_replicas`, it may also start the next batch.
    fn is_passive(&self) -> bool {
        self.config().wait_replicas == 0
    }

    /// `single` is whether the claim is the only one of its request. Several claims all use the same script, because one could
    /// overtake another whose script the server has not loaded yet.
    async fn join_one(self: &Arc<Self>, claim: &Claim, is_try: bool, single: bool) -> Result<Standing> {
        let lock_key = self.lock_key(claim.name.as_str());
        if lock_key.is_our_own() {
            return Err(error::our_own_key(&lock_key.key));
        }
        let session = self.connection.confirmed_session().await?;
        let raised = session.has_raised(lock_key.slot);
        let all = claim.weight == claim.capacity && claim.at_least.is_zero();
        let fast_path = single && all && (is_try || !self.busy.has(lock_key.slot));
        self.connection.shared.note_proposal(claim.raise);
        let join = wire::Join::new(lock_key, claim, self.connection.shared.inbox_name, is_try, raised);
        let lock_key = &join.lock_key;
        // A batch raises the counter to the clock only for claims that propose no token.
        let may_batch = fast_path && (raised || claim.raise.is_none());
        let answer = if may_batch && session.replicated.is_none() {
            session.run_batched(self.scripts, &join).await.map(|value| (value, 0))
        } else {
            let script = if fast_path { &self.scripts.join_all } else { &self.scripts.join };
            let cmd = wire::Join::cmd(script, std::slice::from_ref(&join));
            Box::pin(self.run_held(&session, script, &cmd)).await
        };
        let (value, short) = match answer {
            Ok(answer) => answer,
            Err(error) => return Err(Box::pin(self.explain("lock", &session, lock_key, error)).await),
        };
        if !is_try {
            // The server's answer decides, because a claim that a local handoff has granted meanwhile had to wait too.
            self.busy.set(lock_key.slot, matches!(value, Value::Array(_)));
        }
        let standing =
            self.apply_reply("lock", &session, (lock_key, claim.id), &value, (claim.ttl, short))?;
        if matches!(standing, Standing::Held { .. }) {
            session.set_raised(lock_key.slot);
            if all && let Some(alone) = &self.alone {
                alone.lock().insert(claim.id);
            }
        }
        Ok(standing)
    }

    /// Parses a claim's standing, and updates the watches and the local handoff. `short` is the number of
    /// replicas that have not confirmed it.
    fn apply_reply(
        &self,
        operation: &'static str,
        session: &Arc<Session>,
        (lock_key, id): (&LockKey, ClaimId),
        value: &Value,
        (ttl, short): (Duration, u32),
    ) -> Result<Standing> {
        let StandingReply { mut standing, foreign, behind } = wire::standing(operation, value, ttl)?;
        if short > 0 && matches!(standing, Standing::Held { .. }) {
            return Err(error::too_few_replicas(operation, "lock", self.config(), short));
        }
        if self.keyspace_events {
            self.watch_foreign(session, lock_key, id, foreign);
        }
        match standing {
            Standing::Queued { .. } if foreign => self.connection.shared.handoff.cut_off(id),
            Standing::Queued { ttl, .. } => {
                if let Some(token) = self.connection.shared.waits(id, behind) {
                    standing = Standing::Held { token, ttl };
                }
            }
            Standing::Gone | Standing::Refused(Refusal::Busy) => self.connection.shared.handoff.gone(id),
            _ => {}
        }
        Ok(standing)
    }

    /// Subscribes to the key's events while the claim waits behind another library's lock, and unsubscribes
    /// afterwards.
    fn watch_foreign(&self, session: &Arc<Session>, lock_key: &LockKey, id: ClaimId, behind: bool) {
        let shared = Arc::clone(&self.connection.shared);
        let (session, key, runtime) =
            (Arc::clone(session), lock_key.key.clone(), &self.connection.shared.runtime);
        if behind && shared.foreign.add(&key, id) {
            runtime.spawn(async move {
                shared.watch_key(&session, &key).await;
                // The key may have been removed before the subscription began.
                shared.inbox.deliver(id, Hint::Look);
            });
        } else if !behind && shared.foreign.remove(&key, id) {
            runtime.spawn(async move { shared.unwatch_key(&session, &key).await });
        }
    }

    /// One attempt of [`renew`](Self::renew).
    pub(crate) async fn refresh_on(
        &self,
        session: Arc<Session>,
        asks: &[Refresh],
    ) -> Batch<Result<Standing>> {
        let same = |error: leasehold_core::Error| asks.iter().map(|_| Err(error.clone())).collect();
        asks.iter().for_each(|ask| self.connection.shared.note_proposal(ask.raise));
        let lock_keys: Vec<LockKey> = asks.iter().map(|ask| self.lock_key(ask.claim.name.as_str())).collect();
        let items = lock_keys
            .iter()
            .zip(asks)
            .map(|(lock_key, ask)| (lock_key, ask, session.has_raised(lock_key.slot)));
        let alone = match (&lock_keys[..], asks) {
            ([lock_key], [ask]) if self.alone.is_some() => {
                Box::pin(self.refresh_fast(&session, lock_key, ask)).await
            }
            _ => None,
        };
        let answer = match alone {
            Some(answer) => answer.map(|answer| (Value::Array(vec![answer]), 0)),
            None => {
                let script = &self.scripts.refresh;
                self.run_held(&session, script, &wire::refresh(script, items)).await
            }
        };
        let (answers, short) = match answer {
            Ok((Value::Array(answers), short)) if answers.len() == asks.len() => (answers, short),
            Ok((odd, _)) => return same(wire::odd("refresh", &odd)),
            Err(error) => {
                let mut out = Batch::new();
                for lock_key in &lock_keys {
                    out.push(Err(self.explain("refresh", &session, lock_key, error.clone()).await));
                }
                return out;
            }
        };
        let mut out = Batch::new();
        for ((lock_key, ask), value) in lock_keys.iter().zip(asks).zip(answers) {
            out.push(match value.extract_error() {
                Ok(value) => {
                    let stands = self.apply_reply(
                        "refresh",
                        &session,
                        (lock_key, ask.claim.id),
                        &value,
                        (ask.ttl, short),
                    );
                    // The server has rejected the proposed token and raised the counter to its clock. Compare
                    // later proposals only with the counter, because they might never catch up with the
                    // running clock.
                    if let (Ok(Standing::Held { token, .. }), Some(proposed)) = (&stands, ask.raise)
                        && *token != proposed
                    {
                        session.set_raised(lock_key.slot);
                    }
                    stands
                }
                Err(error) => Err(self.explain("refresh", &session, lock_key, error).await),
            });
        }
        out
    }

    async fn leave_one(self: &Arc<Self>, ask: &Leave, single: bool) -> Result<Left> {
        let lock_key = self.lock_key(ask.claim.name.as_str());
        let session = self.connection.session().await?;
        let next =
            (ask.manner == Manner::Release).then(|| self.connection.shared.goes(ask.claim.id)).flatten();
        let leave = wire::Leave::new(lock_key, ask.claim.id, ask.manner, next.as_ref().map(|(id, _)| *id));
        let lock_key = &leave.lock_key;
        if self.keyspace_events {
            self.watch_foreign(&session, lock_key, ask.claim.id, false);
        }
        let resends = session.possible_resends();
        let mut leaving = pin!(async {
            if self.alone.is_some()
                && let Some(answer) = Box::pin(self.leave_fast(&session, &leave)).await
            {
                answer
            } else if single {
                session.run_batched(self.scripts, &leave).await
            } else {
                session.run_one(self.scripts, &leave).await
            }
        });
        let answer = match next {
            None => leaving.await,
            Some((id, token)) => {
                // Submit the release first, so that the successor's own release follows it.
                let answer = poll_fn(|cx| Poll::Ready(leaving.as_mut().poll(cx))).await;
                self.connection.shared.inbox.deliver(id, Hint::Held(token));
                if let Poll::Ready(answer) = answer { answer } else { leaving.await }
            }
        };
        match answer {
            Ok(Value::Int(0)) => {
                // If the server has lost its data, the waiters are missing too.
                self.connection.shared.handoff.forget();
                Ok(Left::missing_if(session.possible_resends() == resends))
            }
            Ok(_) => Ok(Left::Done),
            Err(error) => Err(Box::pin(self.explain("release", &session, lock_key, error)).await),
        }
    }
}

impl Engine for Redis {
    fn info(&self) -> &EngineInfo {
        &self.inner.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.inner.join(claims, false)
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.inner.join(claims, true)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        let (inner, asks) = (Arc::clone(&self.inner), Batch::from(claims));
        let at_once = if matches!(inner.config().target, Target::Cluster(_)) { 1 } else { REFRESH_MAX };
        // A quorum stops waiting for a node before a renewal is overdue, and the dead connection must still be replaced.
        Reply::later(detach_on_drop(&self.inner.connection.shared.runtime, async move {
            if asks.len() <= at_once {
                return inner.renew(&asks).await;
            }
            join_all(asks.chunks(at_once).map(|some| inner.renew(some))).await.into_iter().flatten().collect()
        }))
    }

    fn leave(&self, claims: &[Leave]) -> Reply<()> {
        self.leave_checked(claims).map_each(drop)
    }

    fn leave_checked(&self, claims: &[Leave]) -> Reply<Left> {
        let (inner, asks) = (Arc::clone(&self.inner), Batch::from(claims));
        Reply::later(async move {
            match &asks[..] {
                [ask] => Batch::from_buf([inner.leave_one(ask, true).await]),
                asks => {
                    if let Some(alone) = &inner.alone {
                        alone.remove_followed(asks);
                    }
                    join_all(asks.iter().map(|ask| inner.leave_one(ask, false))).await.into()
                }
            }
        })
        .passive(self.inner.is_passive())
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        self.inner.watch(claim)
    }

    fn inspect(&self, query: Query) -> Pin<Box<dyn Future<Output = Result<Page>> + Send>> {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move { listing::inspect(&inner, &query).await })
    }

    fn alarms(&self) -> Alarms {
        no_alarms()
    }

    fn lifeline(&self) -> Option<Lifeline<'_>> {
        None
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move { inner.setting(change).await })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(self.inner.clone())
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move { inner.examine().await })
    }
}
