//! An in-memory store for tests, with fault injection and request counters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, watch};

use crate::claim::Claim;
use crate::clock::{Env, Moment};
use crate::engine::{ClockKind, EngineInfo};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::kit::ordered::store::{Contender, Key, Owned, Queue, Session, SessionId, Store};
use crate::name::Name;
use crate::token::Token;
use crate::util::Work;

/// A connection to an in-memory server.
#[derive(Clone, Debug)]
pub(super) struct Fake {
    pub(super) backend: Arc<Backend>,
    env: Env,
    /// The connection's number.
    nth: u64,
}

#[derive(Debug, Default)]
pub(super) struct Backend {
    state: Mutex<State>,
    changed: watch::Sender<u64>,
    pub(super) opens: AtomicUsize,
    pub(super) beats: AtomicUsize,
    pub(super) reads: AtomicUsize,
    pub(super) enters: AtomicUsize,
    /// How many replies to `enter` are dropped.
    pub(super) replies_to_drop: AtomicU32,
    /// How many calls of `enter` are rejected, once there are no more replies to drop.
    pub(super) enters_to_reject: AtomicU32,
    /// While this is set, requests that add or withdraw a contender wait until it is notified.
    pub(super) gate: Mutex<Option<Arc<Notify>>>,
    /// While this is set, the replies to `open` and `beat` wait until it is notified.
    pub(super) session_gate: Mutex<Option<Arc<Notify>>>,
    /// Whether the requests that waited at `session_gate` fail afterwards.
    pub(super) leaderless: AtomicBool,
    /// The name of a lock whose queue cannot be read.
    pub(super) unreadable: Mutex<Option<Name>>,
    /// While it is set, contenders are listed but their records cannot be read.
    pub(super) opaque: AtomicBool,
    /// Notified when a request starts to wait at either gate.
    pub(super) at_gate: Notify,
}

#[derive(Debug, Default)]
struct State {
    last: u64,
    connections: u64,
    sessions: BTreeMap<SessionId, (Duration, Moment)>,
    /// How often other connections have changed each connection's contenders.
    external_changes: BTreeMap<u64, u64>,
    queues: BTreeMap<Name, Vec<(SessionId, Contender)>>,
    announced: BTreeSet<Key>,
}

impl Backend {
    async fn gate(&self) {
        let gate = self.gate.lock().unwrap().clone();
        if let Some(gate) = gate {
            self.at_gate.notify_one();
            gate.notified().await;
        }
    }

    async fn session_gate(&self) -> Result<()> {
        let gate = self.session_gate.lock().unwrap().clone();
        if let Some(gate) = gate {
            self.at_gate.notify_one();
            gate.notified().await;
            if self.leaderless.load(Ordering::Relaxed) {
                return Err(Error::new(ErrorKind::Unavailable, "session", "no leader"));
            }
        }
        Ok(())
    }
}

impl State {
    fn settle(&mut self, now: Moment) {
        self.sessions.retain(|_, (_, until)| *until > now);
        for queue in self.queues.values_mut() {
            queue.retain(|(session, _)| self.sessions.contains_key(session));
        }
        self.queues.retain(|_, queue| !queue.is_empty());
    }

    /// Counts a change to this contender if it was made by a connection, `by`, other than the contender's own.
    fn upset(&mut self, by: u64, name: &Name, key: &Key) {
        let Some((session, _)) = self.queues.get(name).into_iter().flatten().find(|(_, c)| c.key == *key)
        else {
            return;
        };
        let owner = session.split('.').next().and_then(|nth| nth.parse().ok()).expect("ids begin so");
        if owner != by {
            *self.external_changes.entry(owner).or_default() += 1;
        }
    }

    fn line(&self, name: &Name) -> Queue {
        let contenders = self.queues.get(name).into_iter().flatten().map(|(_, c)| c.clone()).collect();
        Queue { contenders, stamp: self.last }
    }
}

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = EngineInfo::least("fake");
    info.clock = ClockKind::Session;
    info.ttl_min = Duration::from_millis(10);
    info.shared = true;
    info.batch_max = 1000;
    info
});

fn lost() -> Error {
    Error::new(ErrorKind::Lost, "session", "there is no such session")
}

impl Fake {
    pub(super) fn new(env: &Env) -> Self {
        Self { backend: Arc::default(), env: env.clone(), nth: 0 }
    }

    /// Opens another connection to the same server.
    pub(super) fn connect(&self) -> Self {
        let nth = self.change(|state| {
            state.connections += 1;
            state.connections
        });
        Self { nth, ..self.clone() }
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.backend.state.lock().unwrap();
        state.settle(self.env.now());
        let out = change(&mut state);
        state.settle(self.env.now());
        drop(state);
        self.backend.changed.send_modify(|n| *n += 1);
        out
    }

    fn look<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        let mut state = self.backend.state.lock().unwrap();
        state.settle(self.env.now());
        look(&state)
    }

    /// The number of contenders in all queues.
    pub(super) fn contenders(&self) -> usize {
        self.look(|state| state.queues.values().map(Vec::len).sum())
    }

    /// Ends all sessions, as an operator may.
    pub(super) fn kill_sessions(&self) {
        self.change(|state| {
            state.sessions.clear();
            (0..=state.connections).for_each(|nth| *state.external_changes.entry(nth).or_default() += 1);
        });
    }

    pub(super) fn a_session(&self) -> SessionId {
        self.look(|state| state.sessions.keys().next().expect("a session is open").clone())
    }

    pub(super) async fn until(&self, so: impl Fn(&Self) -> bool) {
        let mut changed = self.backend.changed.subscribe();
        while !so(self) {
            changed.changed().await.unwrap();
        }
    }
}

fn done<T: Send + 'static>(answer: Result<T>) -> Work<Result<T>> {
    Box::pin(async {
        tokio::task::yield_now().await;
        answer
    })
}

impl Store for Fake {
    fn info(&self) -> &EngineInfo {
        &INFO
    }

    fn open(&self, ttl: Duration) -> Work<Result<Session>> {
        let nth = self.backend.opens.fetch_add(1, Ordering::Relaxed);
        let id: SessionId = format!("{}.{nth}", self.nth).into();
        let until = self.env.now() + ttl;
        self.change(|state| state.sessions.insert(id.clone(), (ttl, until)));
        let backend = Arc::clone(&self.backend);
        Box::pin(async move { backend.session_gate().await.map(|()| Session { id, ttl }) })
    }

    fn beat(&self, session: &SessionId) -> Work<Result<Session>> {
        self.backend.beats.fetch_add(1, Ordering::Relaxed);
        let now = self.env.now();
        let (backend, answer) = (
            Arc::clone(&self.backend),
            self.change(|state| {
                let (ttl, until) = state.sessions.get_mut(session).ok_or_else(lost)?;
                *until = now + *ttl;
                Ok(Session { id: session.clone(), ttl: *ttl })
            }),
        );
        Box::pin(async move { backend.session_gate().await.and(answer) })
    }

    fn close(&self, session: &SessionId) -> Work<Result<()>> {
        self.change(|state| state.sessions.remove(session));
        done(Ok(()))
    }

    fn enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>> {
        self.backend.enters.fetch_add(1, Ordering::Relaxed);
        let (fake, session, claim) = (self.clone(), session.clone(), claim.clone());
        Box::pin(async move {
            fake.backend.gate().await;
            let queue = fake.change(|state| {
                if !state.sessions.contains_key(&session) {
                    return Err(lost());
                }
                state.last += 1;
                let queue = state.queues.entry(claim.name.clone()).or_default();
                if !queue.iter().any(|(_, c)| c.id == Some(claim.id)) {
                    let contender = Contender {
                        key: format!("{}/{}", claim.name.as_str(), claim.id).into(),
                        id: Some(claim.id),
                        capacity: claim.capacity,
                        weight: claim.weight,
                        token: Token::new(state.last),
                        ttl: Some(claim.ttl),
                        since: None,
                        revoked: false,
                        meta: claim.meta.clone(),
                    };
                    queue.push((session, contender));
                }
                Ok(state.line(&claim.name))
            });
            let answers = &fake.backend.replies_to_drop;
            if answers.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok() {
                return Err(
                    Error::new(ErrorKind::Unavailable, "enter", "lost").with_outcome(Outcome::Unknown)
                );
            }
            let away = &fake.backend.enters_to_reject;
            if away.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok() {
                return Err(Error::new(ErrorKind::Unavailable, "enter", "turned away")
                    .with_outcome(Outcome::NotApplied));
            }
            queue
        })
    }

    fn withdraw(
        &self,
        _: &SessionId,
        claim: &Claim,
        key: &Key,
        blockers: Vec<Key>,
    ) -> Work<Result<Option<Queue>>> {
        let (fake, name, key) = (self.clone(), claim.name.clone(), key.clone());
        Box::pin(async move {
            if !blockers.is_empty() {
                fake.backend.gate().await;
                if fake.contains(&name, blockers).await? {
                    return fake.exit(&name, &key).await.map(|()| None);
                }
            }
            fake.line(&name).await.map(Some)
        })
    }

    fn line(&self, name: &Name) -> Work<Result<Queue>> {
        self.backend.reads.fetch_add(1, Ordering::Relaxed);
        if self.backend.unreadable.lock().unwrap().as_ref() == Some(name) {
            return done(Err(Error::new(ErrorKind::Refused, "look", "that is no lock")));
        }
        done(Ok(self.look(|state| state.line(name))))
    }

    fn line_of(&self, session: &SessionId, name: &Name) -> Work<Result<Queue>> {
        match self.look(|state| state.sessions.contains_key(session)) {
            true => self.line(name),
            false => done(Err(lost())),
        }
    }

    fn contains(&self, name: &Name, keys: Vec<Key>) -> Work<Result<bool>> {
        let queue = self.look(|state| state.line(name));
        done(Ok(keys.iter().all(|key| queue.contenders.iter().any(|c| c.key == *key))))
    }

    fn describe(&self, mut queue: Queue) -> Work<Result<Queue>> {
        if self.backend.opaque.load(Ordering::Relaxed) {
            queue.contenders.iter_mut().for_each(|contender| contender.id = None);
        }
        Box::pin(std::future::ready(Ok(queue)))
    }

    fn exit(&self, name: &Name, key: &Key) -> Work<Result<()>> {
        self.change(|state| {
            state.upset(self.nth, name, key);
            if let Some(queue) = state.queues.get_mut(name) {
                queue.retain(|(_, c)| c.key != *key);
            }
        });
        done(Ok(()))
    }

    fn revoke(&self, name: &Name, key: &Key) -> Work<Result<()>> {
        self.change(|state| {
            state.upset(self.nth, name, key);
            let queue = state.queues.get_mut(name).into_iter().flatten();
            queue.filter(|(_, c)| c.key == *key).for_each(|(_, c)| c.revoked = true);
        });
        done(Ok(()))
    }

    fn gone(&self, name: &Name, key: &Key, _own: &Key, _stamp: u64) -> Work<()> {
        let (fake, name, key) = (self.clone(), name.clone(), key.clone());
        Box::pin(async move {
            let there = |fake: &Self| fake.look(|s| s.line(&name).contenders.iter().any(|c| c.key == key));
            fake.until(|fake| !there(fake)).await;
        })
    }

    fn moved(&self, name: &Name, key: &Key, own: &Key, stamp: u64) -> Work<()> {
        let (fake, gone, key) = (self.clone(), self.gone(name, key, own, stamp), key.clone());
        Box::pin(async move {
            tokio::select! {
                () = gone => {}
                () = fake.until(|fake| fake.look(|state| state.announced.contains(&key))) => {}
            }
        })
    }

    fn announce(&self, _session: &SessionId, _claim: &Claim, key: &Key) -> Work<()> {
        self.change(|state| state.announced.insert(key.clone()));
        Box::pin(std::future::ready(()))
    }

    fn owned(&self, session: &SessionId) -> Work<Result<Vec<Owned>>> {
        let queues = self.look(|state| state.queues.clone());
        let owned = queues.into_iter().flat_map(|(name, queue)| {
            let of_session = queue.into_iter().filter(|(s, _)| s == session);
            of_session.filter_map(move |(_, c)| {
                Some(Owned { name: name.clone(), key: c.key, id: c.id?, token: c.token, revoked: c.revoked })
            })
        });
        done(Ok(owned.collect()))
    }

    fn names(&self, prefix: &str, after: Option<&Name>, limit: usize) -> Work<Result<Vec<Name>>> {
        done(Ok(self.look(|state| {
            let names = state.queues.keys().filter(|n| n.as_str().starts_with(prefix));
            names.filter(|n| after.is_none_or(|a| *n > a)).take(limit).cloned().collect()
        })))
    }

    fn upset(&self, session: &SessionId) -> Work<()> {
        let external_changes =
            |fake: &Self| fake.look(|state| state.external_changes.get(&fake.nth).copied());
        let (fake, session, before) = (self.clone(), session.clone(), external_changes(self));
        let is_open = move |fake: &Self| fake.look(|state| state.sessions.contains_key(&session));
        Box::pin(async move { fake.until(|fake| external_changes(fake) != before || !is_open(fake)).await })
    }
}
