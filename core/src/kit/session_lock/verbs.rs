//! `join`, `refresh` and `leave`, and the execution of the lock table's commands.
//!
//! A future is as large as its largest state, so every future that the uncontended path does not need is boxed.

use std::pin::Pin;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use hashbrown::HashMap;

use super::lock_table::{Command, HeldLock, Joined, Requester, Status, Taken};
use super::{HEARTBEATS_PER_TIMEOUT, Server, Session, Sessions};
use crate::claim::{Leave, Manner, Refresh, WAITING_TTL_MAX};
use crate::engine::Left;
use crate::engine::{Batch, Refusal, Standing};
use crate::kit::detach::detach_on_drop;
use crate::{Claim, ClaimId, Error, ErrorKind, Moment, Outcome, Result};

/// A renewal needs no heartbeat if the session's last answered request is more recent than `ttl / FRESH_DIVISOR`.
const FRESH_DIVISOR: u32 = 6;
/// Limits how long a batch of renewals waits for slow sessions after its first result is ready. The limit is
/// `min(shortest TTL in the batch, WAITING_TTL_MAX) / SLOW_DIVISOR`.
const SLOW_DIVISOR: u32 = 12;

/// A session that must be confirmed as alive, with the longest and shortest TTL of the holders that are being renewed on it.
struct SessionCheck<L> {
    session: Arc<L>,
    longest: Duration,
    shortest: Duration,
    confirmed: Result<()>,
}

impl<L> SessionCheck<L> {
    fn of(session: Arc<L>, ttl: Duration) -> Self {
        Self { session, longest: ttl, shortest: ttl, confirmed: Ok(()) }
    }
}

/// An id that is unique among the sessions that currently exist.
fn session_id<L>(session: &Arc<L>) -> usize {
    Arc::as_ptr(session).addr()
}

impl<S: Server> Sessions<S> {
    pub(super) async fn join(self: Arc<Self>, claims: Batch<Claim>, is_try: bool) -> Batch<Result<Standing>> {
        match &claims[..] {
            [claim] => Batch::from_buf([self.join_one(claim, is_try).await]),
            // `join_all` first polls the claims in order, so they queue in order and then run concurrently.
            claims => join_all(claims.iter().map(|claim| self.join_one(claim, is_try))).await.into(),
        }
    }

    async fn join_one(self: &Arc<Self>, claim: &Claim, is_try: bool) -> Result<Standing> {
        self.server.check(claim)?;
        let now = self.now();
        let key = self.server.key(&claim.name);
        let joined =
            if is_try { self.enter_try(claim, key, now).await } else { self.table().join(claim, key, now) };
        match joined {
            Joined::Refused(why) => return Ok(Standing::Refused(why)),
            Joined::Known if is_try && Box::pin(self.stop_waiting(claim.id)).await => {
                return Ok(Standing::Refused(Refusal::Busy));
            }
            Joined::Known => {
                let request = Refresh { claim: claim.key(), ttl: claim.ttl, raise: None };
                return Box::pin(self.renew_one(&request, now)).await;
            }
            Joined::Act(command) => {
                self.schedule_maintenance(now + claim.waiting_ttl());
                let is_busy = match command {
                    Command::Take { key, claim, after } => self.take(key, claim, after, true).await?,
                    Command::Admit { key, claims } => match Box::pin(self.admit(key, claims)).await {
                        // The reader stays queued, and its next refresh retries the admission.
                        Err(_) if !is_try => true,
                        is_busy => is_busy?,
                    },
                    Command::LetGo { .. } | Command::Pursue { .. } => {
                        unreachable!("a join takes or is admitted")
                    }
                };
                if is_try && is_busy {
                    return Ok(Standing::Refused(Refusal::Busy));
                }
            }
            Joined::Queued => {
                self.schedule_maintenance(now + claim.waiting_ttl());
                self.await_admission(claim.id).await;
            }
        }
        // A holder's lease must end within both its deadline in the table and its session's idle timeout.
        let mut table = self.table();
        table.renew_if_held(claim.id, claim.ttl, now);
        Ok(match table.stand(claim.id, now) {
            Some(Status::Held(token, session)) => {
                Standing::Held { token, ttl: claim.ttl.min(session.left(now)) }
            }
            Some(Status::Waiting(ahead)) => queued(ahead, claim.ttl),
            Some(Status::Asking) => queued(0, claim.ttl),
            None => Standing::Gone,
        })
    }

    /// Waits while a reader is blocked only by requests in flight for other readers. Reporting it as queued would make
    /// the lock look busy although it is available for reading.
    async fn await_admission(&self, id: ClaimId) {
        loop {
            let soon = self.table().soon(id);
            let Some(ended) = soon else { return };
            drop(ended.await);
        }
    }

    pub(super) async fn refresh(self: Arc<Self>, requests: Batch<Refresh>) -> Batch<Result<Standing>> {
        let now = self.now();
        match &requests[..] {
            [request] => Batch::from_buf([Box::pin(self.renew_one(request, now)).await]),
            requests => self.renew(requests, now).await,
        }
    }

    /// Renews one claim. If a request for the claim is in flight, waits for that request first. A batch of renewals
    /// returns an error for such a claim instead, because waiting would delay the other answers.
    async fn renew_one(self: &Arc<Self>, request: &Refresh, now: Moment) -> Result<Standing> {
        loop {
            let (in_flight, waiting) = {
                let mut table = self.table();
                (
                    table.in_flight(request.claim.id),
                    matches!(table.stand(request.claim.id, now), Some(Status::Waiting(_))),
                )
            };
            if let Some(ended) = in_flight {
                drop(ended.await);
                continue;
            }
            let answer = self.renew(slice::from_ref(request), now).await.pop().expect("one answer an item");
            // Renewing a waiter sends nothing, so an error means that the key was requested or granted for the claim
            // since the check above. In that case, retry.
            if answer.is_ok() || !waiting {
                return answer;
            }
        }
    }

    /// Renews claims, with at most one request for each session that holds any of them.
    async fn renew(self: &Arc<Self>, requests: &[Refresh], now: Moment) -> Batch<Result<Standing>> {
        let mut checks: HashMap<usize, SessionCheck<S::Session>> = HashMap::new();
        // One slow session must not delay the other results until their claims expire.
        let shortest = requests.iter().map(|request| request.ttl.min(WAITING_TTL_MAX)).min();
        let timeout = shortest.unwrap_or_default() / SLOW_DIVISOR;
        let mut until = Moment::NEVER;
        {
            let table = self.table();
            for request in requests {
                if let Some(Status::Held(_, session)) = table.stand(request.claim.id, now) {
                    let check = checks
                        .entry(session_id(&session))
                        .or_insert_with(|| SessionCheck::of(session, request.ttl));
                    check.longest = check.longest.max(request.ttl);
                    check.shortest = check.shortest.min(request.ttl);
                } else {
                    until = now + timeout;
                }
            }
        }
        let mut confirming: FuturesUnordered<_> = checks
            .into_iter()
            .map(|(id, mut check)| {
                let sessions = Arc::clone(self);
                // Detached, because dropping a request in flight may close its session and free its locks.
                detach_on_drop(&self.runtime, async move {
                    check.confirmed = sessions.confirm(&check, now).await;
                    (id, check)
                })
            })
            .collect();
        let mut checks = HashMap::new();
        let clock = &self.server.env().clock;
        while let Some(Some((id, check))) = clock.in_time(until, confirming.next()).await {
            checks.insert(id, check);
            until = until.min(clock.now() + timeout);
        }
        requests.iter().map(|request| self.finish_renewal(request, now, &checks)).collect()
    }

    fn finish_renewal(
        self: &Arc<Self>,
        request: &Refresh,
        now: Moment,
        checks: &HashMap<usize, SessionCheck<S::Session>>,
    ) -> Result<Standing> {
        let id = request.claim.id;
        let mut table = self.table();
        let standing = match table.stand(id, now) {
            None => return Ok(Standing::Gone),
            Some(Status::Asking) => return Err(busy()),
            Some(Status::Held(token, session)) => {
                match checks.get(&session_id(&session)).map(|check| &check.confirmed) {
                    Some(Ok(())) => Standing::Held { token, ttl: request.ttl.min(session.left(now)) },
                    // The session was not confirmed, so the lease cannot be extended.
                    Some(Err(error)) => return Err(error.clone()),
                    // The session has not answered in time, or the claim was granted after this renewal began.
                    None => return Err(self.server.late("refresh")),
                }
            }
            Some(Status::Waiting(ahead)) => queued(ahead, request.ttl),
        };
        let next = table.renew(id, request.ttl, now).and_then(|key| table.next(&key));
        drop(table);
        self.spawn_command(next);
        Ok(standing)
    }

    /// Ensures that the session's idle timeout covers the longest TTL being renewed. Sends a heartbeat if the session's
    /// last answered request is too old for the shortest TTL.
    async fn confirm(&self, check: &SessionCheck<S::Session>, now: Moment) -> Result<()> {
        let session = &check.session;
        if session.kept() < check.longest {
            return self.server.keep(session, check.longest).await;
        }
        if now.since(session.heard()) >= check.shortest / FRESH_DIVISOR {
            return self.server.beat(session).await;
        }
        Ok(())
    }

    pub(super) async fn leave(self: Arc<Self>, requests: Batch<Leave>) -> Batch<Result<Left>> {
        let done = |left: Result<()>| left.map(|()| Left::Done);
        match &requests[..] {
            [request] => Batch::from_buf([done(self.leave_one(request).await)]),
            requests => join_all(requests.iter().map(|request| self.leave_one(request)))
                .await
                .into_iter()
                .map(done)
                .collect(),
        }
    }

    async fn leave_one(self: &Arc<Self>, request: &Leave) -> Result<()> {
        // Another client's holder is not in the lock table, so it is evicted by terminating its database session. The
        // claim id encodes that session's id.
        if let (Some(session), Manner::Evict) = (request.claim.id.session(), request.manner) {
            return Box::pin(self.server.evict(&*self.side().await?, &request.claim.name, session)).await;
        }
        let left = {
            let mut table = self.table();
            table.leave(request.claim.id, request.manner).map(|(key, held)| {
                if held && request.manner != Manner::Release {
                    self.alarm.send_replace(());
                }
                (table.next(&key), self.releases.begin(&request.claim))
            })
        };
        let Some((command, _release)) = left else {
            // The claim is not in the table, but an earlier release of it may still be in flight. Wait for that
            // release, so that success is not reported while the server still has the lock.
            if let Some(earlier) = self.releases.end(&request.claim.name, self.server.env(), Duration::MAX) {
                earlier.await;
            }
            return Ok(());
        };
        match command {
            None => Ok(()),
            Some(Command::LetGo { key, grip: lock }) => self.unlock(key, lock).await,
            Some(Command::Take { key, claim, after: Some(lock) }) => {
                Box::pin(self.hand_over(key, claim, lock)).await
            }
            other => {
                self.spawn_command(other);
                Ok(())
            }
        }
    }

    /// Records that a claim's owner is waiting, and starts a wait in the server if one is needed.
    pub(super) fn stay(self: &Arc<Self>, id: ClaimId) {
        let next = {
            let mut table = self.table();
            table.stay(id).and_then(|key| table.next(&key))
        };
        self.spawn_command(next);
    }

    /// Runs a command, and those that follow from it, in the background.
    pub(super) fn spawn_command(self: &Arc<Self>, command: Option<Command<S::Key, S::Session>>) {
        if let Some(command) = command {
            self.runtime.spawn(Arc::clone(self).perform(command));
        }
    }

    fn perform(
        self: Arc<Self>,
        command: Command<S::Key, S::Session>,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async move {
            // Errors can be dropped: waiters stay queued and retry, and a lost session raises an alarm.
            match command {
                Command::Take { key, claim, after: Some(lock) } => {
                    drop(self.hand_over(key, claim, lock).await)
                }
                Command::Take { key, claim, after: None } => drop(self.take(key, claim, None, false).await),
                Command::Admit { key, claims } => drop(self.admit(key, claims).await),
                Command::LetGo { key, grip: lock } => drop(self.unlock(key, lock).await),
                Command::Pursue { key, pursuit: pending } => self.wait_for_key(key, pending).await,
            }
        })
    }

    /// Unlocks a key and requests it for the next local claim. Returns the result of the unlock.
    async fn hand_over(
        self: &Arc<Self>,
        key: S::Key,
        next: Requester,
        lock: HeldLock<S::Session>,
    ) -> Result<()> {
        let session = Arc::clone(&lock.link);
        if self.main.open().is_none_or(|main| !Arc::ptr_eq(&main, &session)) {
            // The release must not wait for the main session, which may be unresponsive or unable to connect.
            let left = self.unlock(key.clone(), lock).await;
            self.spawn_command(Some(Command::Take { key, claim: next, after: None }));
            return left;
        }
        let taken = self.take(key, next, Some(lock), false).await;
        // If the session is still open, the unlock succeeded and any error concerns only the next claim.
        if session.is_over() { taken.map(drop) } else { Ok(()) }
    }

    /// Tries to lock a key, and returns `true` if it was busy. The previous holder's lock, `after`, is unlocked beforehand,
    /// so that a session already waiting in the server gets the key. `first` is `true` if the caller is the claim's own
    /// `join`.
    async fn take(
        self: &Arc<Self>,
        key: S::Key,
        requester: Requester,
        after: Option<HeldLock<S::Session>>,
        first: bool,
    ) -> Result<bool> {
        let reused = self.main.open();
        let mut taken = self.try_take(&key, requester, after).await;
        // Retry once on a new session if the old one's idle timeout may have passed. The server ends such a session,
        // and the client may learn that only when its next request fails.
        if let Some(reused) = reused
            && taken.as_ref().is_err_and(Error::is_transient)
            && self.has_expired(&reused)
        {
            reused.give_up();
            taken = Box::pin(self.try_take(&key, requester, None)).await;
        }
        let (taken, error) = match taken {
            Ok(taken) => (taken, None),
            Err(error) => (Taken::Failed, Some(error)),
        };
        let is_busy = matches!(taken, Taken::Busy);
        let (hint, next) = {
            let mut table = self.table();
            let hint = table.taken(&key, requester.id, first, taken, self.now());
            (hint, table.next(&key))
        };
        if let Some(hint) = hint.filter(|_| !first) {
            self.inbox.deliver(requester.id, hint);
        }
        self.spawn_command(next);
        error.map_or(Ok(is_busy), Err)
    }

    async fn try_take(
        self: &Arc<Self>,
        key: &S::Key,
        requester: Requester,
        after: Option<HeldLock<S::Session>>,
    ) -> Result<Taken<S::Session>> {
        let main = self.main(requester.ttl).await;
        let mut free = None;
        if let Some(lock) = after {
            match &main {
                Ok(main) if Arc::ptr_eq(main, &lock.link) => free = Some((key.clone(), lock.shared)),
                // A failed unlock closes its session, which also releases the key.
                _ => drop(Box::pin(self.unlock(key.clone(), lock)).await),
            }
        }
        let main = main?;
        let token = self.server.exchange(&main, free, Some((key.clone(), requester.shared))).await?;
        Ok(match token {
            Some(token) => Taken::Had(HeldLock { link: main, shared: requester.shared, seat: None }, token),
            None => Taken::Busy,
        })
    }

    /// Admits more readers, unless a writer waits in the server. Returns whether one was refused for that reason.
    async fn admit(self: &Arc<Self>, key: S::Key, claims: Batch<ClaimId>) -> Result<bool> {
        let side = self.side().await;
        let probe = async |_| self.server.admit(side.as_ref().map_err(Error::clone)?, key.clone()).await;
        let tokens = join_all(claims.iter().copied().map(probe)).await;
        // A reader whose request failed is treated as not admitted.
        let asked: Vec<_> =
            claims.into_iter().zip(tokens.iter().map(|token| *token.as_ref().unwrap_or(&None))).collect();
        let (hints, next) = {
            let mut table = self.table();
            let hints = table.admitted(&key, &asked, self.now());
            (hints, table.next(&key))
        };
        for (id, hint) in hints {
            self.inbox.deliver(id, hint);
        }
        self.spawn_command(next);
        tokens.into_iter().try_fold(false, |is_busy, token| Ok(token?.is_none() || is_busy))
    }

    /// Unlocks a key. If its session came from the pool for blocking waits, puts the session back.
    pub(super) async fn unlock(&self, key: S::Key, lock: HeldLock<S::Session>) -> Result<()> {
        let HeldLock { link: session, shared, seat: permit } = lock;
        if session.is_over() {
            return Ok(());
        }
        let expired = self.has_expired(&session);
        if let Err(error) = self.server.exchange(&session, Some((key, shared)), None).await {
            // If the idle timeout had passed, the lock counts as released: either the server had already ended the
            // session, or the failed request has closed it.
            return if expired { Ok(()) } else { Err(error) };
        }
        if let Some(permit) = permit {
            self.put_back(session, permit);
        }
        Ok(())
    }

    /// Whether a session's idle timeout may have passed.
    fn has_expired(&self, session: &S::Session) -> bool {
        !session.kept().is_zero() && self.now().since(session.heard()) >= session.kept()
    }

    /// Returns the main session, with an idle timeout of at least `ttl`.
    pub(super) async fn main(self: &Arc<Self>, ttl: Duration) -> Result<Arc<S::Session>> {
        self.longest_ttl.fetch_max(u64::try_from(ttl.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
        let main = self.main.session(self).await?;
        if main.kept() < ttl {
            Box::pin(self.server.keep(&main, ttl)).await.map_err(|e| e.with_outcome(Outcome::NotApplied))?;
            // The idle timeout has changed, so the next heartbeat may be due earlier than scheduled.
            self.schedule_maintenance(self.now() + ttl / HEARTBEATS_PER_TIMEOUT);
        }
        Ok(main)
    }

    pub(super) fn longest_ttl(&self) -> Duration {
        Duration::from_nanos(self.longest_ttl.load(Ordering::Relaxed))
    }

    /// Starts the next command for each of these keys.
    pub(super) fn advance_keys(self: &Arc<Self>, keys: Vec<S::Key>) {
        for key in keys {
            let next = self.table().next(&key);
            self.spawn_command(next);
        }
    }
}

fn queued(ahead: u32, ttl: Duration) -> Standing {
    let ttl = ttl.min(WAITING_TTL_MAX);
    // The waiter need not poll before its next renewal, because the blocking wait detects other clients' releases, and the
    // lock table detects this client's.
    Standing::Queued { ahead, ttl, look_again: ttl }
}

fn busy() -> Error {
    Error::new(ErrorKind::Unavailable, "refresh", "another request for this claim is under way")
}
