//! `join`, `refresh` and `leave` over a store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::sync::OwnedMutexGuard;

use crate::claim::{Claim, ClaimId, Leave, Manner, Refresh, WAITING_TTL_MAX};
use crate::clock::Moment;
use crate::engine::{Batch, Left, Standing};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::kit::detach::detach_on_drop;
use crate::kit::ordered::rule::{Position, position};
use crate::kit::ordered::session::Session;
use crate::kit::ordered::store::{Key, Queue, SessionId, Store};
use crate::kit::ordered::table::{Found, RETRY, Removal, State};
use crate::kit::ordered::{Inner, maintenance};
use crate::name::Name;
use crate::util::Work;

/// How often a join begins again because its session was lost under it.
const SESSIONS_TO_TRY: usize = 3;

/// The most keys for [`Store::contains`]. More waiters share one read of their queue.
const CHECKED_MAX: usize = 8;

/// The queues that were polled, by session. `None` stands for one that was not read, because its waiters are still blocked.
type Queues<'a> = BTreeMap<&'a (SessionId, Name), Result<Option<Queue>>>;

/// [`Store::enter`] or [`Store::try_enter`].
type Enter<S> = fn(&S, &SessionId, &Claim) -> Work<Result<Queue>>;

/// Does something with each item: side by side for different resources, one after the other for the same.
pub(super) async fn each<T, O>(
    items: Vec<T>,
    name: impl Fn(&T) -> &Name,
    run: impl Fn(T) -> Work<Result<O>>,
) -> Batch<Result<O>> {
    let mut lanes: BTreeMap<Name, Vec<(usize, T)>> = BTreeMap::new();
    for (at, item) in items.into_iter().enumerate() {
        lanes.entry(name(&item).clone()).or_default().push((at, item));
    }
    let run = &run;
    let lanes = lanes.into_values().map(|lane| async move {
        let mut answers = Vec::with_capacity(lane.len());
        for (at, item) in lane {
            answers.push((at, run(item).await));
        }
        answers
    });
    let mut answers: Vec<_> = join_all(lanes).await.into_iter().flatten().collect();
    answers.sort_unstable_by_key(|(at, _)| *at);
    answers.into_iter().map(|(_, answer)| answer).collect()
}

impl<S: Store> Inner<S> {
    /// Queues claims.
    pub(super) async fn join(self: Arc<Self>, claims: Vec<Claim>) -> Batch<Result<Standing>> {
        match <[Claim; 1]>::try_from(claims) {
            Ok([claim]) => Batch::from_buf([self.join_one(&claim).await]),
            Err(claims) => {
                each(
                    claims,
                    |claim| &claim.name,
                    |claim| {
                        let inner = Arc::clone(&self);
                        Box::pin(async move { inner.join_one(&claim).await })
                    },
                )
                .await
            }
        }
    }

    /// Puts a claim in the queue, or finds it there: one request for it at a time, so that its store never has to tell two apart.
    async fn join_one(self: &Arc<Self>, claim: &Claim) -> Result<Standing> {
        let now = self.env.now();
        let mut enter_lock: Option<OwnedMutexGuard<()>> = None;
        loop {
            let found = self.table().admit(claim, now);
            match (found, &enter_lock) {
                (Found::Over, _) => return Ok(Standing::Gone),
                (Found::Standing(_), _) => return self.renew_one(claim, now).await,
                (Found::Enter(free), Some(ours)) if Arc::ptr_eq(&free, OwnedMutexGuard::mutex(ours)) => {
                    let (inner, claim) = (Arc::clone(self), claim.clone());
                    let entering = async move {
                        let _enter_lock = enter_lock;
                        inner.prepare(&claim, now).await;
                        let (session, queue) = inner.enter(&claim, S::enter).await?;
                        Ok(inner.entered(&claim, &session, &queue, now).await)
                    };
                    // Whoever asks after it must find what has come of it, also if nobody waits any more.
                    return detach_on_drop(&self.runtime, entering).await;
                }
                // Whoever had the enter lock may have put it there.
                (Found::Enter(free), _) => enter_lock = Some(free.lock_owned().await),
            }
        }
    }

    /// Schedules the expiry of a new claim, and waits for this client's earlier releases of its lock.
    pub(super) async fn prepare(&self, claim: &Claim, now: Moment) {
        self.look_at(now + claim.waiting_ttl());
        if let Some(released) = self.releases.before(claim, &self.env) {
            released.await;
        }
    }

    /// Sends a claim to the store, and records a failure in the table.
    pub(super) async fn enter(
        self: &Arc<Self>,
        claim: &Claim,
        request: Enter<S>,
    ) -> Result<(Arc<Session>, Queue)> {
        let entered = self.enter_under_live_session(claim, request).await;
        entered.inspect_err(|error| self.table().failed(claim.id, error.outcome() == Outcome::NotApplied))
    }

    async fn enter_under_live_session(
        self: &Arc<Self>,
        claim: &Claim,
        request: Enter<S>,
    ) -> Result<(Arc<Session>, Queue)> {
        let mut last = None;
        for _ in 0..SESSIONS_TO_TRY {
            let usable = match self.sessions.usable(claim.ttl, &self.store, &self.env).await {
                Ok(usable) => usable,
                Err(error) if error.kind() == ErrorKind::Lost => {
                    self.purge();
                    last = Some(error);
                    continue;
                }
                // Nothing of the claim has been sent.
                Err(error) => return Err(error.with_outcome(Outcome::NotApplied)),
            };
            let session = usable.session;
            if usable.new {
                self.runtime.spawn(maintenance::maintain_session(Arc::downgrade(self), Arc::clone(&session)));
            }
            if usable.stale {
                let (inner, session) = (Arc::clone(self), Arc::clone(&session));
                self.runtime.spawn(async move { inner.confirm(&session).await });
            }
            if !self.table().send(claim.id, &session, self.env.now()) {
                let message = "the claim expired or was cancelled before it was sent";
                return Err(Error::new(ErrorKind::Unavailable, "join", message));
            }
            match request(&self.store, &session.id, claim).await {
                Ok(queue) => return Ok((session, queue)),
                Err(error) if error.kind() == ErrorKind::Lost => {
                    self.sessions.lose(&session, &error);
                    if let Some(entry) = self.table().get_mut(claim.id) {
                        // It begins again under another one.
                        entry.session = None;
                    }
                    self.purge();
                    last = Some(error);
                }
                Err(error) => return Err(error),
            }
        }
        let lost = last.expect("only a lost session is tried again");
        Err(Error::new(
            ErrorKind::Unavailable,
            "join",
            "each new session was lost before the claim could join",
        )
        .with_source(lost))
    }

    /// Records the queue that a claim has entered, and returns its standing.
    pub(super) async fn entered(
        self: &Arc<Self>,
        claim: &Claim,
        session: &Arc<Session>,
        queue: &Queue,
        now: Moment,
    ) -> Standing {
        let position = position(queue, claim.id);
        let key = queue.key_of(claim.id);
        let stands = {
            let mut table = self.table();
            if let Some(entry) = table.get_mut(claim.id) {
                entry.key = key.clone();
            }
            self.settle(&mut table, claim.id, &position, queue, now, Some(claim.ttl))
        };
        if stands {
            return standing(position, claim.ttl, session.left(now));
        }
        // It has been left meanwhile, or has died, or is refused: either way its contender goes, whoever waits for that.
        let going = key.map(|key| {
            let going = Removal { id: claim.id, name: claim.name.clone(), key: Some(key) };
            let inner = Arc::clone(self);
            self.runtime.spawn(async move { inner.exit(going).await })
        });
        match position {
            Position::Refused(why) => {
                // Who comes next in this very batch must not stand behind it. What fails is tried again.
                if let Some(going) = going {
                    drop(going.await);
                }
                Standing::Refused(why)
            }
            _ => Standing::Gone,
        }
    }

    /// Renews claims, and puts those in the queue of which nobody knows whether they are.
    pub(super) async fn refresh(self: Arc<Self>, asks: Vec<Refresh>) -> Batch<Result<Standing>> {
        let now = self.env.now();
        let uncertain: Vec<(usize, Claim)> = {
            let table = self.table();
            let alive =
                asks.iter().enumerate().filter_map(|(at, a)| Some((at, table.alive(a.claim.id, now)?)));
            alive.filter(|(_, e)| e.state == State::Entering).map(|(at, e)| (at, e.claim.clone())).collect()
        };
        let mut answers = self.renew(&asks, now).await;
        for (at, claim) in uncertain {
            answers[at] = self.join_one(&claim).await;
        }
        answers
    }

    /// Renews a claim that is repeated while it is in the queue.
    pub(super) async fn renew_one(&self, claim: &Claim, now: Moment) -> Result<Standing> {
        let ask = Refresh { claim: claim.key(), ttl: claim.ttl, raise: None };
        self.renew(&[ask], now).await.pop().expect("each item has an answer")
    }

    /// Renews claims that stand in the queue: their sessions are confirmed once for all of them, and those that wait look at
    /// their queue, once a queue.
    async fn renew(&self, asks: &[Refresh], now: Moment) -> Batch<Result<Standing>> {
        let mut sessions: BTreeMap<usize, (Arc<Session>, Result<()>)> = BTreeMap::new();
        let mut waiters: BTreeMap<(SessionId, Name), Vec<Option<[Key; 2]>>> = BTreeMap::new();
        {
            let table = self.table();
            for ask in asks {
                let Some(entry) = table.alive(ask.claim.id, now) else { continue };
                let Some(session) = &entry.session else { continue };
                sessions
                    .entry(Arc::as_ptr(session) as usize)
                    .or_insert_with(|| (Arc::clone(session), Ok(())));
                if entry.state == State::Waiting {
                    let queue = (session.id.clone(), ask.claim.name.clone());
                    waiters.entry(queue).or_default().push(entry.keys_to_check());
                }
            }
        }
        let confirming = join_all(sessions.values_mut().map(|(session, confirmed)| async {
            *confirmed = self.confirm(session).await;
        }));
        let polling = join_all(waiters.iter().map(|((session, name), keys)| self.poll(session, name, keys)));
        let (_, polled) = join(confirming, polling).await;
        let queues = waiters.keys().zip(polled).collect();
        asks.iter().map(|ask| self.renewed(ask, now, &sessions, &queues)).collect()
    }

    /// Reads a queue, unless the keys of each waiter show that it is still blocked.
    async fn poll(
        &self,
        session: &SessionId,
        name: &Name,
        keys: &[Option<[Key; 2]>],
    ) -> Result<Option<Queue>> {
        if 2 * keys.len() <= CHECKED_MAX && keys.iter().all(Option::is_some) {
            let keys = keys.iter().flatten().flatten().cloned().collect();
            if self.store.contains(name, keys).await? {
                return Ok(None);
            }
        }
        self.store.line_of(session, name).await.map(Some)
    }

    fn renewed(
        &self,
        ask: &Refresh,
        now: Moment,
        sessions: &BTreeMap<usize, (Arc<Session>, Result<()>)>,
        queues: &Queues<'_>,
    ) -> Result<Standing> {
        let id = ask.claim.id;
        let mut table = self.table();
        let Some(entry) = table.alive(id, now) else { return Ok(Standing::Gone) };
        let Some(session) = entry.session.clone().filter(|_| entry.state != State::Entering) else {
            return Err(busy());
        };
        match sessions.get(&(Arc::as_ptr(&session) as usize)) {
            Some((_, Ok(()))) => {}
            Some((_, Err(error))) => return Err(error.clone()),
            // It came under another session meanwhile: ask again.
            None => return Err(busy()),
        }
        let unread = Queue::default();
        let polled = queues.get(&(session.id.clone(), ask.claim.name.clone()));
        let (position, queue) = match (&entry.state, polled) {
            (State::Held(token), _) => (Position::Held(*token), &unread),
            (State::Withdrawing, _) | (_, Some(Ok(None))) => {
                let position = table.keep_waiting(id, now, ask.ttl).ok_or_else(busy)?;
                return Ok(standing(position, ask.ttl, session.left(now)));
            }
            (_, Some(Ok(Some(queue)))) => (position(queue, id), queue),
            // Its session has ended, which no heartbeat has reported yet.
            (_, Some(Err(error))) if error.kind() == ErrorKind::Lost => (Position::Absent, &unread),
            (_, Some(Err(error))) => return Err(error.clone()),
            (_, None) => return Err(busy()),
        };
        if self.settle(&mut table, id, &position, queue, now, Some(ask.ttl)) {
            return Ok(standing(position, ask.ttl, session.left(now)));
        }
        self.look_at(now);
        Ok(match position {
            Position::Refused(why) => Standing::Refused(why),
            _ => Standing::Gone,
        })
    }

    /// Makes sure that a session was confirmed lately. If it is over, its claims are.
    pub(super) async fn confirm(&self, session: &Arc<Session>) -> Result<()> {
        match self.sessions.confirm(session, &self.store, &self.env).await {
            Err(error) if error.kind() == ErrorKind::Lost => {
                self.purge();
                // The table knows that they are gone.
                Ok(())
            }
            other => other,
        }
    }

    /// Ends claims.
    pub(super) async fn leave(self: Arc<Self>, asks: Vec<Leave>) -> Batch<Result<Left>> {
        match <[Leave; 1]>::try_from(asks) {
            Ok([ask]) => Batch::from_buf([self.leave_one(&ask).await]),
            Err(asks) => {
                each(
                    asks,
                    |ask| &ask.claim.name,
                    |ask| {
                        let inner = Arc::clone(&self);
                        Box::pin(async move { inner.leave_one(&ask).await })
                    },
                )
                .await
            }
        }
    }

    pub(super) async fn leave_one(self: &Arc<Self>, ask: &Leave) -> Result<Left> {
        let now = self.env.now();
        let id = ask.claim.id;
        if ask.manner == Manner::Revoke {
            return self.revoke(&ask.claim.name, id).await.map(|()| Left::Done);
        }
        // Where there is a queue the next one must wait anyway, and its request may as well be written with this one.
        let lone = self.table().alive(id, now).is_some_and(|entry| !entry.crowded);
        let _release = lone.then(|| self.releases.begin(&ask.claim));
        let going = self.table().leave(id, now);
        match going {
            Some(going) => {
                // The maintenance task repeats an unconfirmed removal, and its request may overtake this one.
                self.look_at(now + RETRY);
                let left = self.exit(going).await?;
                Ok(if self.env.now() < now + RETRY { left } else { Left::Done })
            }
            None => self.exit(Removal { id, name: ask.claim.name.clone(), key: None }).await,
        }
    }

    /// Ends a contender, and then forgets its claim.
    pub(super) async fn exit(&self, going: Removal) -> Result<Left> {
        let key = match going.key {
            Some(key) => Some(key),
            // Whoever puts it in the queue sees that it has left, and ends it.
            None if self.table().is_entering(going.id) => return Ok(Left::Done),
            None => self.store.line(&going.name).await?.key_of(going.id),
        };
        let left = match key {
            Some(key) => self.store.exit_checked(&going.name, &key).await?,
            None => Left::Missing,
        };
        let mut table = self.table();
        if table.get_mut(going.id).is_some_and(|entry| entry.state == State::Left) {
            table.forget(going.id);
        }
        Ok(left)
    }

    /// Lets a claim run out: it keeps its place until its owner can no longer believe that it holds.
    async fn revoke(&self, name: &Name, id: ClaimId) -> Result<()> {
        let Some(key) = self.find_readable(name, id).await? else { return Ok(()) };
        self.store.revoke(name, &key).await?;
        self.mark_revoked(id);
        Ok(())
    }

    /// A claim of ours has been revoked; whether that is news.
    pub(super) fn mark_revoked(&self, id: ClaimId) -> bool {
        let mut table = self.table();
        let Some(entry) = table.get_mut(id).filter(|e| !matches!(e.state, State::Revoked | State::Left))
        else {
            return false;
        };
        entry.state = State::Revoked;
        true
    }
}

/// What a client is told of a position.
pub(super) fn standing(position: Position, ttl: Duration, left: Duration) -> Standing {
    let ttl = ttl.min(left);
    match position {
        Position::Held(token) => Standing::Held { token, ttl },
        Position::Queued { ahead, .. } => {
            let ttl = ttl.min(WAITING_TTL_MAX);
            // The store tells of every contender that goes, dead ones among them: there is nothing to look for earlier.
            Standing::Queued { ahead, ttl, look_again: ttl }
        }
        Position::Refused(why) => Standing::Refused(why),
        Position::Absent => Standing::Gone,
    }
}

fn busy() -> Error {
    Error::new(ErrorKind::Unavailable, "refresh", "another request for this claim is in flight")
}

impl Queue {
    /// The contender of a claim.
    pub(super) fn key_of(&self, id: ClaimId) -> Option<Key> {
        self.contenders.iter().find(|c| c.id == Some(id)).map(|c| c.key.clone())
    }
}
