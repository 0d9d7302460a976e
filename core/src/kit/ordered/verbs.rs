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

/// How many sessions a join tries in turn, if each one is lost before the claim is stored.
const SESSIONS_TO_TRY: usize = 3;

/// The most keys that are passed to [`Store::contains`]. If a queue's waiters need more, they share one read of the queue
/// instead.
const CHECKED_MAX: usize = 8;

/// The result of polling each queue, by session and lock name. `None` means that the queue was not read, because this
/// client's waiters in it are known to be still blocked.
type Queues<'a> = BTreeMap<&'a (SessionId, Name), Result<Option<Queue>>>;

/// [`Store::enter`] or [`Store::try_enter`].
type Enter<S> = fn(&S, &SessionId, &Claim) -> Work<Result<Queue>>;

/// Runs the items of different locks concurrently and those of one lock in order. The results have the order
/// of the items.
pub(super) async fn run_per_lock<T, O>(
    items: Vec<T>,
    name: impl Fn(&T) -> &Name,
    run: impl Fn(T) -> Work<Result<O>>,
) -> Batch<Result<O>> {
    let mut groups: BTreeMap<Name, Vec<(usize, T)>> = BTreeMap::new();
    for (at, item) in items.into_iter().enumerate() {
        groups.entry(name(&item).clone()).or_default().push((at, item));
    }
    let run = &run;
    let groups = groups.into_values().map(|group| async move {
        let mut answers = Vec::with_capacity(group.len());
        for (at, item) in group {
            answers.push((at, run(item).await));
        }
        answers
    });
    let mut answers: Vec<_> = join_all(groups).await.into_iter().flatten().collect();
    answers.sort_unstable_by_key(|(at, _)| *at);
    answers.into_iter().map(|(_, answer)| answer).collect()
}

impl<S: Store> Inner<S> {
    pub(super) async fn join(self: Arc<Self>, claims: Vec<Claim>) -> Batch<Result<Standing>> {
        match <[Claim; 1]>::try_from(claims) {
            Ok([claim]) => Batch::from_buf([self.join_one(&claim).await]),
            Err(claims) => {
                run_per_lock(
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

    /// Adds a claim to its queue, or renews it if it is there. Joins of one claim are serialized, so that
    /// they cannot create two contenders.
    async fn join_one(self: &Arc<Self>, claim: &Claim) -> Result<Standing> {
        let now = self.env.now();
        let mut enter_lock: Option<OwnedMutexGuard<()>> = None;
        loop {
            let found = self.table().admit(claim, now);
            match (found, &enter_lock) {
                (Found::Over, _) => return Ok(Standing::Gone),
                (Found::Standing(_), _) => return self.renew_one(claim, now).await,
                (Found::Enter(current), Some(ours))
                    if Arc::ptr_eq(&current, OwnedMutexGuard::mutex(ours)) =>
                {
                    let (inner, claim) = (Arc::clone(self), claim.clone());
                    let entering = async move {
                        let _enter_lock = enter_lock;
                        inner.prepare(&claim, now).await;
                        let (session, queue) = inner.enter(&claim, S::enter).await?;
                        Ok(inner.entered(&claim, &session, &queue, now).await)
                    };
                    // Runs to completion even if the caller is dropped, so that the table records the
                    // outcome.
                    return detach_on_drop(&self.runtime, entering).await;
                }
                // Checks again with the lock held, because the previous request may have added the contender.
                (Found::Enter(current), _) => enter_lock = Some(current.lock_owned().await),
            }
        }
    }

    /// Schedules the expiry of a new claim, and waits for this client's earlier releases of its lock.
    pub(super) async fn prepare(&self, claim: &Claim, now: Moment) {
        self.schedule_maintenance(now + claim.waiting_ttl());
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
                // The outcome is known, because this attempt failed before the claim was sent.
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
                        // Keeps `purge` from ending the claim, which is retried in a new session.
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
        let is_live = {
            let mut table = self.table();
            if let Some(entry) = table.get_mut(claim.id) {
                entry.key = key.clone();
            }
            self.settle(&mut table, claim.id, &position, queue, now, Some(claim.ttl))
        };
        if is_live {
            return standing(position, claim.ttl, session.left(now));
        }
        // The claim was refused, or ended during the request. A task removes its contender even if the caller
        // is dropped.
        let removal = key.map(|key| {
            let removal = Removal { id: claim.id, name: claim.name.clone(), key: Some(key) };
            let inner = Arc::clone(self);
            self.runtime.spawn(async move { inner.exit(removal).await })
        });
        match position {
            Position::Refused(why) => {
                // Waits for the removal, so that the batch's next claim does not queue behind the refused one. If the
                // removal fails, the maintenance task retries it.
                if let Some(removal) = removal {
                    drop(removal.await);
                }
                Standing::Refused(why)
            }
            _ => Standing::Gone,
        }
    }

    /// Renews claims, and repeats the joins whose outcome is unknown.
    pub(super) async fn refresh(self: Arc<Self>, requests: Vec<Refresh>) -> Batch<Result<Standing>> {
        let now = self.env.now();
        let uncertain: Vec<(usize, Claim)> = {
            let table = self.table();
            let alive =
                requests.iter().enumerate().filter_map(|(at, a)| Some((at, table.alive(a.claim.id, now)?)));
            alive.filter(|(_, e)| e.state == State::Entering).map(|(at, e)| (at, e.claim.clone())).collect()
        };
        let mut answers = self.renew(&requests, now).await;
        for (at, claim) in uncertain {
            answers[at] = self.join_one(&claim).await;
        }
        answers
    }

    /// Renews a claim that was already in the queue when its join or try arrived.
    pub(super) async fn renew_one(&self, claim: &Claim, now: Moment) -> Result<Standing> {
        let request = Refresh { claim: claim.key(), ttl: claim.ttl, raise: None };
        self.renew(&[request], now).await.pop().expect("each item has an answer")
    }

    /// Renews stored claims, with at most one heartbeat for each session and one read for each queue in which
    /// they wait.
    async fn renew(&self, requests: &[Refresh], now: Moment) -> Batch<Result<Standing>> {
        let mut sessions: BTreeMap<usize, (Arc<Session>, Result<()>)> = BTreeMap::new();
        let mut waiters: BTreeMap<(SessionId, Name), Vec<Option<[Key; 2]>>> = BTreeMap::new();
        {
            let table = self.table();
            for request in requests {
                let Some(entry) = table.alive(request.claim.id, now) else { continue };
                let Some(session) = &entry.session else { continue };
                sessions
                    .entry(Arc::as_ptr(session) as usize)
                    .or_insert_with(|| (Arc::clone(session), Ok(())));
                if entry.state == State::Waiting {
                    let queue = (session.id.clone(), request.claim.name.clone());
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
        requests.iter().map(|request| self.renewed(request, now, &sessions, &queues)).collect()
    }

    /// Reads a queue, or returns `None` if a cheaper check shows that all of the given waiters are still blocked. For
    /// each waiter, `keys` has its own key and its blocker's, or `None` to force the read.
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
        request: &Refresh,
        now: Moment,
        sessions: &BTreeMap<usize, (Arc<Session>, Result<()>)>,
        queues: &Queues<'_>,
    ) -> Result<Standing> {
        let id = request.claim.id;
        let mut table = self.table();
        let Some(entry) = table.alive(id, now) else { return Ok(Standing::Gone) };
        let Some(session) = entry.session.clone().filter(|_| entry.state != State::Entering) else {
            return Err(request_in_flight());
        };
        match sessions.get(&(Arc::as_ptr(&session) as usize)) {
            Some((_, Ok(()))) => {}
            Some((_, Err(error))) => return Err(error.clone()),
            // The claim got this session after the heartbeats were sent, so the caller must retry.
            None => return Err(request_in_flight()),
        }
        let unread = Queue::default();
        let polled = queues.get(&(session.id.clone(), request.claim.name.clone()));
        let (position, queue) = match (&entry.state, polled) {
            (State::Held(token), _) => (Position::Held(*token), &unread),
            (State::Withdrawing, _) | (_, Some(Ok(None))) => {
                let position = table.keep_waiting(id, now, request.ttl).ok_or_else(request_in_flight)?;
                return Ok(standing(position, request.ttl, session.left(now)));
            }
            (_, Some(Ok(Some(queue)))) => (position(queue, id), queue),
            // The read found that the claim's session has ended, before any heartbeat reported that.
            (_, Some(Err(error))) if error.kind() == ErrorKind::Lost => (Position::Absent, &unread),
            (_, Some(Err(error))) => return Err(error.clone()),
            (_, None) => return Err(request_in_flight()),
        };
        if self.settle(&mut table, id, &position, queue, now, Some(request.ttl)) {
            return Ok(standing(position, request.ttl, session.left(now)));
        }
        self.schedule_maintenance(now);
        Ok(match position {
            Position::Refused(why) => Standing::Refused(why),
            _ => Standing::Gone,
        })
    }

    /// Sends a heartbeat unless a recent one was confirmed. If the session is lost, ends its claims.
    pub(super) async fn confirm(&self, session: &Arc<Session>) -> Result<()> {
        match self.sessions.confirm(session, &self.store, &self.env).await {
            Err(error) if error.kind() == ErrorKind::Lost => {
                self.purge();
                // The caller finds the claims missing from the table, and reports them as gone.
                Ok(())
            }
            other => other,
        }
    }

    pub(super) async fn leave(self: Arc<Self>, requests: Vec<Leave>) -> Batch<Result<Left>> {
        match <[Leave; 1]>::try_from(requests) {
            Ok([request]) => Batch::from_buf([self.leave_one(&request).await]),
            Err(requests) => {
                run_per_lock(
                    requests,
                    |request| &request.claim.name,
                    |request| {
                        let inner = Arc::clone(&self);
                        Box::pin(async move { inner.leave_one(&request).await })
                    },
                )
                .await
            }
        }
    }

    pub(super) async fn leave_one(self: &Arc<Self>, request: &Leave) -> Result<Left> {
        let now = self.env.now();
        let id = request.claim.id;
        if request.manner == Manner::Revoke {
            return self.revoke(&request.claim.name, id).await.map(|()| Left::Done);
        }
        // Registers the release, so that this client's next join waits for it and finds the lock free. This is skipped
        // for a contended lock, where that join would have to queue anyway.
        let is_uncontended = self.table().alive(id, now).is_some_and(|entry| !entry.contended);
        let _release = is_uncontended.then(|| self.releases.begin(&request.claim));
        let removal = self.table().leave(id, now);
        match removal {
            Some(removal) => {
                // The maintenance task repeats the removal after `RETRY`, and its request may overtake this one. After that
                // time, `Missing` therefore does not prove that the claim was lost.
                self.schedule_maintenance(now + RETRY);
                let left = self.exit(removal).await?;
                Ok(if self.env.now() < now + RETRY { left } else { Left::Done })
            }
            None => self.exit(Removal { id, name: request.claim.name.clone(), key: None }).await,
        }
    }

    /// Removes a contender, and then forgets its claim.
    pub(super) async fn exit(&self, removal: Removal) -> Result<Left> {
        let key = match removal.key {
            Some(key) => Some(key),
            // The join in flight will find that the claim has left, and remove the contender.
            None if self.table().is_entering(removal.id) => return Ok(Left::Done),
            None => self.store.line(&removal.name).await?.key_of(removal.id),
        };
        let left = match key {
            Some(key) => self.store.exit_checked(&removal.name, &key).await?,
            None => Left::Missing,
        };
        let mut table = self.table();
        if table.get_mut(removal.id).is_some_and(|entry| entry.state == State::Left) {
            table.forget(removal.id);
        }
        Ok(left)
    }

    /// Stops a claim's renewals. Its contender stays in the queue until its lease has expired.
    async fn revoke(&self, name: &Name, id: ClaimId) -> Result<()> {
        let Some(key) = self.find_readable(name, id).await? else { return Ok(()) };
        self.store.revoke(name, &key).await?;
        self.mark_revoked(id);
        Ok(())
    }

    /// Marks a claim of this client as revoked, and returns whether that changed its state.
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

/// Converts a position into a standing, whose lease is limited to the time that the session has `left`.
pub(super) fn standing(position: Position, ttl: Duration, left: Duration) -> Standing {
    let ttl = ttl.min(left);
    match position {
        Position::Held(token) => Standing::Held { token, ttl },
        Position::Queued { ahead, .. } => {
            let ttl = ttl.min(WAITING_TTL_MAX);
            // The waiter need not poll before its next renewal, because watches also report expired blockers. A blocker that
            // is not watched because of `WATCHED_MAX` is checked at that renewal.
            Standing::Queued { ahead, ttl, look_again: ttl }
        }
        Position::Refused(why) => Standing::Refused(why),
        Position::Absent => Standing::Gone,
    }
}

fn request_in_flight() -> Error {
    Error::new(ErrorKind::Unavailable, "refresh", "another request for this claim is in flight")
}

impl Queue {
    pub(super) fn key_of(&self, id: ClaimId) -> Option<Key> {
        self.contenders.iter().find(|c| c.id == Some(id)).map(|c| c.key.clone())
    }
}
