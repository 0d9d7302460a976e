//! Consul as a store of sessions and queues.

use std::collections::BTreeSet;
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::select;
use futures_util::{StreamExt, TryFutureExt, stream};
use hashbrown::HashMap;
use leasehold_core::engine::{EngineInfo, Left, Swap};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::kit::contended::Contended;
use leasehold_core::kit::detach::detach_on_drop;
use leasehold_core::kit::ordered::store::{Session, SessionId};
use leasehold_core::kit::ordered::{Key, Owned, Queue, Store};
use leasehold_core::{Claim, ClaimRef, Env, ErrorKind, Name, Result};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::task::AbortHandle;

use crate::config::Config;
use crate::connection::access::probe;
use crate::connection::client::Http;
use crate::connection::watch::{Until, Watches};
use crate::error;
use crate::queue::batch::Batches;
use crate::queue::claims::LocalClaims;
use crate::queue::join::{ENTERS_MAX, IfBusy};
use crate::queue::notify::subscriptions::{News, Waiters};
use crate::queue::notify::{Listener, SessionStatus};
use crate::queue::plan::Plan;
use crate::schema::keys::Keys;
use crate::schema::record::Record;
use crate::wire::view::{self, View};
use crate::wire::{Api, Entry, Op, TxnFailure};

/// How often a request that lost a race is repeated.
pub(crate) const TRIES: usize = 32;
/// How often the lock key is requested during the lock-delay.
pub(crate) const DELAY_PAUSE: Duration = Duration::from_millis(500);
/// How long the first waiter waits before it watches a holder's session. A watch takes a connection for 10 s, and most holders release sooner.
const WATCH_AFTER: Duration = Duration::from_secs(1);
/// How many claims are removed concurrently when their session is closed.
const EXITS_AT_A_TIME: usize = 64;

/// Consul as a store of sessions and queues, on which [`open`](crate::open) builds the engine.
#[derive(Clone)]
pub struct Kv(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) info: EngineInfo,
    pub(crate) config: Config,
    pub(crate) api: Arc<Api>,
    pub(crate) batches: Batches,
    pub(crate) keys: Keys,
    pub(crate) env: Env,
    pub(crate) runtime: Handle,
    pub(crate) claims: Arc<LocalClaims>,
    pub(crate) waiters: Arc<Waiters>,
    /// The locks that were in use when this client last requested them.
    pub(crate) busy: Contended,
    /// The locks from which waiters have withdrawn since this client last paused their queues for a release.
    pub(crate) withdrawals: Contended,
    pub(crate) entering: Semaphore,
    watches: Arc<Watches>,
    listeners: Mutex<HashMap<Arc<str>, ListenerTask>>,
}

/// A session's background task.
struct ListenerTask {
    status: watch::Receiver<SessionStatus>,
    task: AbortHandle,
}

impl Drop for ListenerTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl fmt::Debug for Kv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kv").field("api", &self.0.api).field("keys", &self.0.keys).finish_non_exhaustive()
    }
}

impl Kv {
    pub(crate) fn new(config: &Config, info: EngineInfo, http: Arc<Http>, env: Env) -> Self {
        let (api, runtime) = (Arc::new(Api::new(http, config)), Handle::current());
        Self(Arc::new(Inner {
            info,
            config: config.clone(),
            batches: Batches::new(&api, &runtime),
            keys: Keys::of(config),
            claims: Arc::default(),
            waiters: Arc::default(),
            busy: Contended::default(),
            withdrawals: Contended::default(),
            entering: Semaphore::new(ENTERS_MAX),
            watches: Watches::new(&api, &env.clock, &runtime),
            listeners: Mutex::default(),
            api,
            env,
            runtime,
        }))
    }
}

impl Inner {
    fn listeners(&self) -> MutexGuard<'_, HashMap<Arc<str>, ListenerTask>> {
        // A panic cannot leave this map half updated.
        self.listeners.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn open(self: &Arc<Self>, ttl: Duration) -> Result<Session> {
        let id: SessionId = self.api.open(ttl).await?.into();
        self.claims.open(&id);
        let (status, heard) = watch::channel(SessionStatus::Upset(0));
        let listener = Listener {
            api: Arc::downgrade(&self.api),
            keys: self.keys.clone(),
            claims: Arc::clone(&self.claims),
            waiters: Arc::clone(&self.waiters),
            session: Arc::clone(&id),
            status,
            clock: Arc::clone(&self.env.clock),
        };
        let keeping = Self::keep_shared(Arc::downgrade(self), Arc::clone(&id));
        let task = self.runtime.spawn(async move {
            let _ = select(pin!(listener.listen()), pin!(keeping)).await;
        });
        self.listeners().insert(Arc::clone(&id), ListenerTask { status: heard, task: task.abort_handle() });
        Ok(Session { id, ttl })
    }

    async fn beat(&self, id: &SessionId) -> Result<Session> {
        match self.api.renew(id).await {
            Ok(ttl) => Ok(Session { id: Arc::clone(id), ttl }),
            Err(error) => {
                if error.kind() == ErrorKind::Lost {
                    self.forget(id);
                }
                Err(error)
            }
        }
    }

    /// Forgets a session that has ended.
    pub(crate) fn forget(&self, session: &str) {
        self.listeners().remove(session);
        self.claims.close(session);
        // Its listener can no longer wake the waiters behind its claims.
        self.waiters.notify_all();
    }

    async fn close(self: Arc<Self>, session: SessionId) -> Result<()> {
        // A lock key that is deleted with its session stays blocked for the lock-delay.
        let suspects = self.claims.suspects(&session);
        stream::iter(suspects)
            .for_each_concurrent(EXITS_AT_A_TIME, async |suspect| {
                // If this fails, the claim ends with the session.
                drop(self.exit(&suspect.name, &view::key(&session, suspect.claim)).await);
            })
            .await;
        self.forget(&session);
        self.api.destroy(&session).await
    }

    /// Reads a lock's keys.
    pub(crate) async fn read_view(&self, operation: &'static str, name: &Name) -> Result<View> {
        for exists in [true, false] {
            if let Some(view) = self.read_view_if(operation, name, exists).await? {
                return Ok(view);
            }
        }
        // The lock key was created between the two reads, or the token lacks the `write` that `absent` needs. A prefix read of the
        // lock key may return many keys, but works whether the key exists or not.
        let (lock, queue) = (self.keys.lock(name), self.keys.queue(name));
        let entries = self.api.transact(operation, &[Op::tree(&lock), Op::tree(&queue)]).await;
        let entries = entries.map_err(|failure| failure.any_error(operation))?;
        self.api.require_read(operation, &queue, Some(&lock)).await?;
        self.parse(operation, name, &entries, None)
    }

    /// Reads a lock's keys, if `exists` is right about the lock key and the token may write. A transaction cannot read an optional key.
    pub(crate) async fn read_view_if(
        &self,
        operation: &'static str,
        name: &Name,
        exists: bool,
    ) -> Result<Option<View>> {
        let (lock, queue) = (self.keys.lock(name), self.keys.queue(name));
        let expected = if exists { Op::get(&lock) } else { Op::absent(&lock) };
        let ops = vec![Op::tree(&queue), expected, Op::absent(&probe(&queue))];
        match self.batches.read(operation, name, ops).await {
            Ok(entries) if exists && !entries.iter().any(|entry| entry.key == lock) => {
                Err(self.api.unreadable(operation, &lock))
            }
            Ok(entries) => self.parse(operation, name, &entries, None).map(Some),
            Err(TxnFailure::Refused(_)) => Ok(None),
            Err(TxnFailure::Failed(error)) => Err(error),
        }
    }

    pub(crate) fn parse(
        &self,
        operation: &'static str,
        name: &Name,
        entries: &[Entry],
        written: Option<(&str, &Record)>,
    ) -> Result<View> {
        View::parse(&self.keys, name, entries, written)
            .map_err(|view::NotALock| error::not_a_lock(operation, &self.keys.lock(name)))
    }

    /// Whether these contenders all have queue keys. It reads only the keys of their sessions.
    async fn contains(&self, name: &Name, keys: &[Key]) -> Result<bool> {
        let sessions: BTreeSet<&str> = keys.iter().filter_map(|key| Some(view::of_key(key)?.0)).collect();
        let prefix = self.keys.queue(name);
        let ops = sessions.into_iter().map(|session| Op::tree(&format!("{prefix}{session}-"))).collect();
        let entries = match self.batches.read("lock", name, ops).await {
            Ok(entries) => entries,
            Err(TxnFailure::Refused(_)) => return Ok(false),
            Err(TxnFailure::Failed(error)) => return Err(error),
        };
        let found = self.parse("lock", name, &entries, None)?;
        let found: Vec<Key> = found.positions().iter().map(view::Position::key).collect();
        Ok(keys.iter().all(|key| found.contains(key)))
    }

    async fn revoke(&self, name: &Name, key: &Key) -> Result<()> {
        for _ in 0..TRIES {
            let view = self.read_view("unlock", name).await?;
            let Some(position) = view.positions().into_iter().find(|position| position.key() == *key) else {
                return Ok(());
            };
            if position.record.revoked {
                return Ok(());
            }
            let record = Record { revoked: true, token: position.token, ..position.record.clone() };
            let value = record.write();
            let op = match (position.queue_key, &view.lock) {
                (Some(queue_key), _) => Op::replace(&queue_key.key, queue_key.index, 0, &value),
                (None, Some(lock)) => {
                    Op::replace(&self.keys.lock(name), lock.index, crate::wire::LOCK_FLAGS, &value)
                }
                (None, None) => unreachable!("a claim without a queue key owns the lock key"),
            };
            let plan = Plan { ops: vec![op], ..Plan::default() };
            match self.apply("unlock", name, plan, Some(position.session)).await {
                Ok(_) => return Ok(()),
                Err(undone) => match undone.error("unlock") {
                    Some(error) => return Err(error),
                    None => continue,
                },
            }
        }
        Err(error::keeps_changing("unlock"))
    }

    /// Waits until the waiter `own` is admitted, or has reason to reread its queue.
    async fn gone(&self, name: &Name, blocker: &Key, own: &Key, stamp: u64) {
        let gone = self.waiters.subscribe(name, News::Gone(Arc::clone(blocker)), stamp);
        let admitted = self.waiters.subscribe(name, News::Admitted(Arc::clone(own)), stamp);
        let unreported = async {
            if **blocker == *view::DELAY {
                self.env.clock.sleep_until(self.env.now() + DELAY_PAUSE).await;
            } else if let Some((session, taken)) = view::of_foreign(blocker) {
                self.watches.until(Until::LockChanged(self.keys.lock(name), session.into(), taken)).await;
            } else if !view::of_key(own).is_some_and(|(session, claim)| self.claims.is_first(session, claim))
            {
                // Only the first waiter watches sessions, and it admits the others when one ends.
                self.waiters.subscribe(name, News::Gone(Arc::clone(own)), stamp).await;
            } else if let Some((session, _)) =
                view::of_key(blocker).filter(|(session, _)| !self.claims.has(session))
            {
                self.env.clock.sleep_until(self.env.now() + WATCH_AFTER).await;
                self.watches.until(Until::SessionOver(session.into())).await;
            } else {
                // The listener reports the end of this client's own sessions.
                std::future::pending().await
            }
        };
        select(select(gone, admitted), pin!(unreported)).await;
    }

    fn status(&self, session: &str) -> Option<watch::Receiver<SessionStatus>> {
        let status = self.listeners().get(session)?.status.clone();
        let over = *status.borrow() == SessionStatus::Over;
        (!over).then_some(status)
    }
}

impl Store for Kv {
    fn info(&self) -> &EngineInfo {
        &self.0.info
    }

    fn open(&self, ttl: Duration) -> Work<Result<Session>> {
        let inner = Arc::clone(&self.0);
        Box::pin(detach_on_drop(&self.0.runtime, async move { inner.open(ttl).await }))
    }

    fn beat(&self, session: &SessionId) -> Work<Result<Session>> {
        let (inner, session) = (Arc::clone(&self.0), Arc::clone(session));
        Box::pin(async move { inner.beat(&session).await })
    }

    fn reconnect(&self) -> Work<bool> {
        self.0.api.http.pool.close_idle();
        Box::pin(std::future::ready(true))
    }

    fn close(&self, session: &SessionId) -> Work<Result<()>> {
        Box::pin(detach_on_drop(&self.0.runtime, Arc::clone(&self.0).close(Arc::clone(session))))
    }

    fn enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>> {
        let (inner, session, claim) = (Arc::clone(&self.0), Arc::clone(session), claim.clone());
        Box::pin(async move { inner.enter(&session, &claim, IfBusy::Wait).await })
    }

    fn peek(&self, claim: &Claim) -> Work<Result<Queue>> {
        let (inner, name) = (Arc::clone(&self.0), claim.name.clone());
        Box::pin(async move { inner.peek(&name).await })
    }

    fn try_enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>> {
        let (inner, session, claim) = (Arc::clone(&self.0), Arc::clone(session), claim.clone());
        Box::pin(async move { inner.enter(&session, &claim, IfBusy::Refuse).await })
    }

    /// An admission changes the waiter's own key, so the removal depends on that key and not on the blockers.
    fn withdraw(
        &self,
        session: &SessionId,
        claim: &Claim,
        _: &Key,
        _: Vec<Key>,
    ) -> Work<Result<Option<Queue>>> {
        let (inner, session, claim) = (Arc::clone(&self.0), Arc::clone(session), claim.clone());
        Box::pin(async move { inner.withdraw(&session, &claim).await })
    }

    fn line(&self, name: &Name) -> Work<Result<Queue>> {
        let (inner, name) = (Arc::clone(&self.0), name.clone());
        Box::pin(detach_on_drop(&self.0.runtime, async move { inner.poll(&name).await }))
    }

    fn line_up_to(&self, session: &SessionId, claim: &ClaimRef) -> Work<Result<Queue>> {
        match self.0.claims.admitted(session, claim.id) {
            Some(admitted) => {
                let queue = view::of_admitted(view::key(session, claim.id), &admitted);
                Box::pin(std::future::ready(Ok(queue)))
            }
            None => self.line(&claim.name),
        }
    }

    fn contains(&self, name: &Name, keys: Vec<Key>) -> Work<Result<bool>> {
        let (inner, name) = (Arc::clone(&self.0), name.clone());
        Box::pin(async move { inner.contains(&name, &keys).await })
    }

    fn exit(&self, name: &Name, key: &Key) -> Work<Result<()>> {
        Box::pin(self.exit_checked(name, key).map_ok(drop))
    }

    fn exit_checked(&self, name: &Name, key: &Key) -> Work<Result<Left>> {
        self.0.start_exit(name, key)
    }

    fn revoke(&self, name: &Name, key: &Key) -> Work<Result<()>> {
        let (inner, name, key) = (Arc::clone(&self.0), name.clone(), Arc::clone(key));
        Box::pin(async move { inner.revoke(&name, &key).await })
    }

    fn gone(&self, name: &Name, key: &Key, own: &Key, stamp: u64) -> Work<()> {
        let (inner, name, key, own) = (Arc::clone(&self.0), name.clone(), Arc::clone(key), Arc::clone(own));
        Box::pin(async move { inner.gone(&name, &key, &own, stamp).await })
    }

    /// A permit need not follow the waiter ahead of it, because the client that makes room admits it.
    fn moved(&self, name: &Name, key: &Key, own: &Key, stamp: u64) -> Work<()> {
        self.gone(name, key, own, stamp)
    }

    fn announce(&self, _session: &SessionId, _claim: &Claim, _key: &Key) -> Work<()> {
        Box::pin(std::future::ready(()))
    }

    fn owned(&self, session: &SessionId) -> Work<Result<Vec<Owned>>> {
        let (inner, session) = (Arc::clone(&self.0), Arc::clone(session));
        Box::pin(async move { inner.owned(&session).await })
    }

    fn names(&self, prefix: &str, after: Option<&Name>, limit: usize) -> Work<Result<Vec<Name>>> {
        let (inner, prefix, after) = (Arc::clone(&self.0), prefix.to_owned(), after.cloned());
        Box::pin(async move { inner.names(&prefix, after.as_ref(), limit).await })
    }

    fn upset(&self, session: &SessionId) -> Work<()> {
        let mut status = self.0.status(session);
        // Changes count from this call, not from the first poll.
        if let Some(status) = &mut status {
            status.mark_unchanged();
        }
        Box::pin(async move {
            let Some(mut status) = status else { return };
            // The end of the listener counts as a change.
            let _ = status.changed().await;
        })
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move { inner.setting(change).await })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(self.0.clone())
    }

    fn name_warning(&self, name: &Name) -> Option<String> {
        crate::schema::keys::name_warning(name)
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move { inner.examine().await })
    }
}
