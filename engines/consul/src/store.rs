//! Consul as a store of sessions and lines.

use std::collections::BTreeSet;
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::{FutureExt, StreamExt, stream};
use hashbrown::HashMap;
use leasehold_core::engine::{EngineInfo, Swap};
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

use crate::access::probe;
use crate::batch::Batches;
use crate::claims::LocalClaims;
use crate::config::Config;
use crate::connection::Http;
use crate::enter::ENTERS_MAX;
use crate::error;
use crate::exit::Exits;
use crate::keys::Keys;
use crate::notify::{Listener, Message, SessionStatus};
use crate::plan::{Plan, plan};
use crate::queue::{self, Seen};
use crate::record::Record;
use crate::waiters::{News, Waiters};
use crate::watch::{Until, Watches};
use crate::wire::{Api, Entry, Op, TxnFailure, Why};

/// How often something begins again because somebody else was faster.
pub(crate) const TRIES: usize = 32;
/// While Consul gives a lock to nobody, how often those ask who want it.
pub(crate) const DELAY_PAUSE: Duration = Duration::from_millis(500);
/// How many contenders of a session that is closed are ended at a time.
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
    /// Names that were in use when somebody last wanted them.
    pub(crate) busy: Contended,
    pub(crate) entering: Semaphore,
    pub(crate) exits: Exits,
    watches: Arc<Watches>,
    listeners: Mutex<HashMap<Arc<str>, ListenerTask>>,
}

/// How a session is listened for, and looked after.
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
            entering: Semaphore::new(ENTERS_MAX),
            exits: Exits::default(),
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
        // A map of handles: no change of it can be half done.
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

    /// A session is over.
    pub(crate) fn forget(&self, session: &str) {
        self.listeners().remove(session);
        self.claims.close(session);
        // Nobody listens any more who would have told those that wait for its claims.
        self.waiters.notify_all();
    }

    async fn close(self: Arc<Self>, session: SessionId) -> Result<()> {
        // What ended with its session would be kept from everybody for the lock-delay.
        let suspects = self.claims.suspects(&session);
        stream::iter(suspects)
            .for_each_concurrent(EXITS_AT_A_TIME, async |suspect| {
                // Whatever this could not end, the end of the session will.
                drop(self.exit(&suspect.name, &queue::key(&session, suspect.claim)).await);
            })
            .await;
        self.forget(&session);
        self.api.destroy(&session).await
    }

    /// What stands at a resource now.
    pub(crate) async fn look(&self, operation: &'static str, name: &Name) -> Result<Seen> {
        let (lock, line) = (self.keys.lock(name), self.keys.line(name));
        // All at one moment, and no step says "if it is there": with the lock, or else without.
        for exists in [true, false] {
            let expected = if exists { Op::get(&lock) } else { Op::absent(&lock) };
            let ops = vec![Op::tree(&line), expected, Op::absent(&probe(&line))];
            match self.batches.read(operation, name, ops).await {
                Ok(entries) if exists && !entries.iter().any(|entry| entry.key == lock) => {
                    return Err(self.api.unreadable(operation, &lock));
                }
                Ok(entries) => return self.read(operation, name, &entries, None),
                Err(TxnFailure::Failed(error)) => return Err(error),
                Err(undone) if undone.error(operation).is_some() => break,
                Err(TxnFailure::Refused(_)) => {}
            }
        }
        // The lock comes and goes as fast as it is read, or the token lacks the `write` that `absent` takes. Reading every key that
        // begins like the lock key may return many, but always succeeds.
        let entries = self.api.transact(operation, &[Op::tree(&lock), Op::tree(&line)]).await;
        let entries = entries.map_err(|undone| undone.any_error(operation))?;
        self.api.require_read(operation, &line, Some(&lock)).await?;
        self.read(operation, name, &entries, None)
    }

    pub(crate) fn read(
        &self,
        operation: &'static str,
        name: &Name,
        entries: &[Entry],
        written: Option<(&str, &Record)>,
    ) -> Result<Seen> {
        Seen::read(&self.keys, name, entries, written)
            .map_err(|queue::NotALock| error::not_a_lock(operation, &self.keys.lock(name)))
    }

    /// Does what has been planned, and rings for it; also at `upset`, to whose claims it was done. Tells what was read and
    /// written.
    pub(crate) async fn carry_out(
        &self,
        operation: &'static str,
        name: &Name,
        plan: Plan,
        upset: Option<&str>,
    ) -> Result<Vec<Entry>, TxnFailure> {
        let mut ops = plan.ops;
        let mut notifications = plan.notifications;
        if let Some(session) = upset {
            notifications.entry(session.into()).or_default();
        }
        let (own, others): (Vec<_>, Vec<_>) =
            notifications.into_iter().partition(|(session, _)| self.claims.has(session));
        for (session, keys) in others {
            let upset = upset.is_some_and(|upset| *upset == *session);
            let (let_in, keys) = keys.into_iter().partition(|key| plan.let_in.contains(key));
            ops.extend(Message::new(name, keys, let_in, &plan.successors, upset).ops(&self.keys, &session));
        }
        let entries = match ops.is_empty() {
            true => Vec::new(),
            false => self.batches.transact(operation, name, ops).await?,
        };
        let index = entries.iter().map(|entry| entry.modify_index).max().unwrap_or(0);
        plan.let_in.iter().for_each(|key| self.claims.admit(key, index, &plan.successors));
        if let Some(mut then) = plan.then {
            then.lock.iter_mut().for_each(|lock| lock.index = index);
            self.claims.note(&Arc::new(then));
        }
        for key in own.into_iter().flat_map(|(_, keys)| keys) {
            let news = if plan.let_in.contains(&key) { News::LetIn(key) } else { News::Gone(key) };
            self.waiters.notify(name, news);
        }
        Ok(entries)
    }

    /// What is planned for a line, if it is this client that should do it: some of those to be let in are its own.
    pub(crate) fn due(&self, name: &Name, seen: &Seen) -> Option<Plan> {
        let plan = plan(seen, &self.keys, name, None);
        plan.admits.iter().any(|session| self.claims.has(session)).then_some(plan)
    }

    /// The line of a resource, after whoever of this client should be let in has been.
    pub(crate) async fn line(&self, name: &Name) -> Result<Queue> {
        for _ in 0..TRIES {
            let stamp = self.waiters.stamp();
            let seen = self.look("lock", name).await?;
            let Some(plan) = self.due(name, &seen) else {
                let seen = Arc::new(seen);
                self.claims.note(&seen);
                return Ok(seen.line(stamp, false));
            };
            match self.carry_out("lock", name, plan, None).await {
                Err(undone) if undone.is(&Why::Delayed) => return Ok(seen.line(stamp, true)),
                Err(undone) => match undone.error("lock") {
                    Some(error) => return Err(error),
                    None => continue,
                },
                Ok(_) => {}
            }
        }
        Err(error::restless("lock"))
    }

    /// Whether these contenders all have queue keys. It reads only the keys of their sessions.
    async fn contains(&self, name: &Name, keys: &[Key]) -> Result<bool> {
        let sessions: BTreeSet<&str> = keys.iter().filter_map(|key| Some(queue::of_key(key)?.0)).collect();
        let line = self.keys.line(name);
        let ops = sessions.into_iter().map(|session| Op::tree(&format!("{line}{session}-"))).collect();
        let entries = match self.batches.read("lock", name, ops).await {
            Ok(entries) => entries,
            Err(TxnFailure::Refused(_)) => return Ok(false),
            Err(TxnFailure::Failed(error)) => return Err(error),
        };
        let found = self.read("lock", name, &entries, None)?;
        let found: Vec<Key> = found.stands().iter().map(queue::Position::key).collect();
        Ok(keys.iter().all(|key| found.contains(key)))
    }

    async fn revoke(&self, name: &Name, key: &Key) -> Result<()> {
        for _ in 0..TRIES {
            let seen = self.look("unlock", name).await?;
            let Some(stand) = seen.stands().into_iter().find(|stand| stand.key() == *key) else {
                return Ok(());
            };
            if stand.record.revoked {
                return Ok(());
            }
            let record = Record { revoked: true, token: stand.token, ..stand.record.clone() };
            let value = record.write();
            let op = match (stand.queue_key, &seen.lock) {
                (Some(queue_key), _) => Op::replace(&queue_key.key, queue_key.index, 0, &value),
                (None, Some(lock)) => {
                    Op::replace(&self.keys.lock(name), lock.index, crate::wire::LOCK_FLAGS, &value)
                }
                (None, None) => unreachable!("whoever stands nowhere else stands in the lock's own key"),
            };
            let plan = Plan { ops: vec![op], ..Plan::default() };
            match self.carry_out("unlock", name, plan, Some(stand.session)).await {
                Ok(_) => return Ok(()),
                Err(undone) => match undone.error("unlock") {
                    Some(error) => return Err(error),
                    None => continue,
                },
            }
        }
        Err(error::restless("unlock"))
    }

    async fn gone(&self, name: &Name, key: &Key, own: &Key, stamp: u64) {
        let gone = self.waiters.subscribe(name, News::Gone(Arc::clone(key)), stamp);
        // Whoever lets it in need not be the one that it waits for.
        let let_in = self.waiters.subscribe(name, News::LetIn(Arc::clone(own)), stamp);
        let heard = select(gone, let_in);
        let other: Work<()> = if **key == *queue::DELAY {
            self.env.clock.sleep_until(self.env.now() + DELAY_PAUSE)
        } else if let Some((session, taken)) = queue::of_foreign(key) {
            let until = Until::LockChanged(self.keys.lock(name), session.into(), taken);
            return drop(select(heard, pin!(self.watches.until(until))).await);
        } else if let Some((session, _)) = queue::of_key(key).filter(|(session, _)| !self.claims.has(session))
        {
            let until = Until::SessionOver(session.into());
            return drop(select(heard, pin!(self.watches.until(until))).await);
        } else {
            // Of its own sessions a client hears otherwise.
            return drop(heard.await);
        };
        match select(heard, other).await {
            Either::Left(_) | Either::Right(_) => {}
        }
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
        Box::pin(async move { inner.enter(&session, &claim).await })
    }

    fn line(&self, name: &Name) -> Work<Result<Queue>> {
        let (inner, name) = (Arc::clone(&self.0), name.clone());
        Box::pin(detach_on_drop(&self.0.runtime, async move { inner.line(&name).await }))
    }

    fn line_up_to(&self, session: &SessionId, claim: &ClaimRef) -> Work<Result<Queue>> {
        match self.0.claims.admitted(session, claim.id) {
            Some(admitted) => {
                let line = queue::let_in(queue::key(session, claim.id), &admitted);
                Box::pin(std::future::ready(Ok(line)))
            }
            None => self.line(&claim.name),
        }
    }

    fn contains(&self, name: &Name, keys: Vec<Key>) -> Work<Result<bool>> {
        let (inner, name) = (Arc::clone(&self.0), name.clone());
        Box::pin(async move { inner.contains(&name, &keys).await })
    }

    fn exit(&self, name: &Name, key: &Key) -> Work<Result<()>> {
        self.0.exit_once(name, key)
    }

    fn revoke(&self, name: &Name, key: &Key) -> Work<Result<()>> {
        let (inner, name, key) = (Arc::clone(&self.0), name.clone(), Arc::clone(key));
        Box::pin(async move { inner.revoke(&name, &key).await })
    }

    fn gone(&self, name: &Name, key: &Key, own: &Key, stamp: u64) -> Work<()> {
        let (inner, name, key, own) = (Arc::clone(&self.0), name.clone(), Arc::clone(key), Arc::clone(own));
        Box::pin(async move { inner.gone(&name, &key, &own, stamp).await })
    }

    fn moved(&self, name: &Name, key: &Key, own: &Key, stamp: u64) -> Work<()> {
        let let_in = self.0.waiters.subscribe(name, News::LetIn(Arc::clone(key)), stamp);
        Box::pin(select(self.gone(name, key, own, stamp), let_in).map(drop))
    }

    /// Whoever has let it in has told the next one, by the same transaction. One that came too late for that is let in by a release
    /// all the same, and hears of a holder's death with its next refresh.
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
        // What happens from now on is news, whenever this is awaited.
        if let Some(status) = &mut status {
            status.mark_unchanged();
        }
        Box::pin(async move {
            let Some(mut status) = status else { return };
            // That nobody listens any more is news, too.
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
        crate::keys::name_warning(name)
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move { inner.examine().await })
    }
}
