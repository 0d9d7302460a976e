//! `join`, `refresh` and `leave`, and the execution of the lock table's commands.
//!
//! A future is as large as its largest state, so everything off the uncontended path is boxed.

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
use super::{BEATS, Server, Session, Sessions};
use crate::claim::{Leave, Manner, Refresh, WAITING_TTL_MAX};
use crate::engine::{Batch, Refusal, Standing};
use crate::kit::detach::detach_on_drop;
use crate::{Claim, ClaimId, Error, ErrorKind, Moment, Outcome, Result};

/// A confirmation is new enough for a renewal if it is younger than this part of the claim's time.
const FRESH_PART: u32 = 6;
/// Renewals that came together wait this part of the shortest time among them for sessions that are late.
const LATE_PART: u32 = 12;

/// A session by which claims hold that are to be renewed.
struct Asked<L> {
    link: Arc<L>,
    longest: Duration,
    shortest: Duration,
    confirmed: Result<()>,
}

impl<L> Asked<L> {
    fn of(link: Arc<L>, ttl: Duration) -> Self {
        Self { link, longest: ttl, shortest: ttl, confirmed: Ok(()) }
    }
}

/// Tells sessions apart that are there at the same time.
fn number_of<L>(link: &Arc<L>) -> usize {
    Arc::as_ptr(link).addr()
}

impl<S: Server> Sessions<S> {
    pub(super) async fn join(self: Arc<Self>, claims: Batch<Claim>, is_try: bool) -> Batch<Result<Standing>> {
        match &claims[..] {
            [claim] => Batch::from_buf([self.join_one(claim, is_try).await]),
            // Each begins when the one before has found its place; they are answered side by side.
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
                let ask = Refresh { claim: claim.key(), ttl: claim.ttl, raise: None };
                return Box::pin(self.renew_one(&ask, now)).await;
            }
            Joined::Act(command) => {
                self.look_at(now + claim.waiting_ttl());
                let is_busy = match command {
                    Command::Take { key, claim, after } => self.take(key, claim, after, true).await?,
                    Command::Admit { key, claims } => match Box::pin(self.admit(key, claims)).await {
                        // A reader that waits asks again when it is refreshed.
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
                self.look_at(now + claim.waiting_ttl());
                self.be_let_in(claim.id).await;
            }
        }
        // For as long as it was asked for, if it holds.
        let mut table = self.table();
        table.renew_if_held(claim.id, claim.ttl, now);
        Ok(match table.stand(claim.id, now) {
            Some(Status::Held(token, link)) => Standing::Held { token, ttl: claim.ttl.min(link.left(now)) },
            Some(Status::Waiting(ahead)) => queued(ahead, claim.ttl),
            Some(Status::Asking) => queued(0, claim.ttl),
            None => Standing::Gone,
        })
    }

    /// Readers who come while others are asked for come in with them: whoever only tries must not hear that these have the
    /// lock. That is one request after the one that is under way.
    async fn be_let_in(&self, id: ClaimId) {
        loop {
            let soon = self.table().soon(id);
            let Some(ended) = soon else { return };
            drop(ended.await);
        }
    }

    pub(super) async fn refresh(self: Arc<Self>, asks: Batch<Refresh>) -> Batch<Result<Standing>> {
        let now = self.now();
        match &asks[..] {
            [ask] => Batch::from_buf([Box::pin(self.renew_one(ask, now)).await]),
            asks => self.renew(asks, now).await,
        }
    }

    /// Renews one claim, after any request for it that is in flight. In a batch such a claim gets an error instead, because
    /// waiting would delay the other answers.
    async fn renew_one(self: &Arc<Self>, ask: &Refresh, now: Moment) -> Result<Standing> {
        loop {
            let (in_flight, waiting) = {
                let mut table = self.table();
                (
                    table.in_flight(ask.claim.id),
                    matches!(table.stand(ask.claim.id, now), Some(Status::Waiting(_))),
                )
            };
            if let Some(ended) = in_flight {
                drop(ended.await);
                continue;
            }
            let answer = self.renew(slice::from_ref(ask), now).await.pop().expect("one answer an item");
            // Renewing a waiter sends nothing, so it fails only if the claim's turn came in between.
            if answer.is_ok() || !waiting {
                return answer;
            }
        }
    }

    /// Renews claims: the sessions of those that hold are confirmed, once for all of them.
    async fn renew(self: &Arc<Self>, asks: &[Refresh], now: Moment) -> Batch<Result<Standing>> {
        let mut links: HashMap<usize, Asked<S::Session>> = HashMap::new();
        // Whoever has an answer must hear it in time.
        let shortest = asks.iter().map(|ask| ask.ttl.min(WAITING_TTL_MAX)).min();
        let timeout = shortest.unwrap_or_default() / LATE_PART;
        let mut until = Moment::NEVER;
        {
            let table = self.table();
            for ask in asks {
                if let Some(Status::Held(_, link)) = table.stand(ask.claim.id, now) {
                    let asked = links.entry(number_of(&link)).or_insert_with(|| Asked::of(link, ask.ttl));
                    asked.longest = asked.longest.max(ask.ttl);
                    asked.shortest = asked.shortest.min(ask.ttl);
                } else {
                    until = now + timeout;
                }
            }
        }
        let mut confirming: FuturesUnordered<_> = links
            .into_iter()
            .map(|(number, mut asked)| {
                let sessions = Arc::clone(self);
                // A request that is dropped half-way may end its session.
                detach_on_drop(&self.runtime, async move {
                    asked.confirmed = sessions.confirm(&asked, now).await;
                    (number, asked)
                })
            })
            .collect();
        let mut links = HashMap::new();
        let clock = &self.server.env().clock;
        while let Some(Some((number, asked))) = clock.in_time(until, confirming.next()).await {
            links.insert(number, asked);
            until = until.min(clock.now() + timeout);
        }
        asks.iter().map(|ask| self.renewed(ask, now, &links)).collect()
    }

    fn renewed(
        self: &Arc<Self>,
        ask: &Refresh,
        now: Moment,
        links: &HashMap<usize, Asked<S::Session>>,
    ) -> Result<Standing> {
        let id = ask.claim.id;
        let mut table = self.table();
        let standing = match table.stand(id, now) {
            None => return Ok(Standing::Gone),
            Some(Status::Asking) => return Err(busy()),
            Some(Status::Held(token, link)) => {
                match links.get(&number_of(&link)).map(|asked| &asked.confirmed) {
                    Some(Ok(())) => Standing::Held { token, ttl: ask.ttl.min(link.left(now)) },
                    // Its session is lost, and in a moment it is gone.
                    Some(Err(error)) => return Err(error.clone()),
                    // Its session is late; or it has come to hold meanwhile.
                    None => return Err(self.server.late("refresh")),
                }
            }
            Some(Status::Waiting(ahead)) => queued(ahead, ask.ttl),
        };
        let next = table.renew(id, ask.ttl, now).and_then(|key| table.next(&key));
        drop(table);
        self.follow(next);
        Ok(standing)
    }

    /// Makes sure that the server has heard of a session lately, by the shortest claim of those that ask, and keeps it for as
    /// long as the longest needs.
    async fn confirm(&self, asked: &Asked<S::Session>, now: Moment) -> Result<()> {
        let link = &asked.link;
        if link.kept() < asked.longest {
            return self.server.keep(link, asked.longest).await;
        }
        if now.since(link.heard()) >= asked.shortest / FRESH_PART {
            return self.server.beat(link).await;
        }
        Ok(())
    }

    pub(super) async fn leave(self: Arc<Self>, asks: Batch<Leave>) -> Batch<Result<()>> {
        match &asks[..] {
            [ask] => Batch::from_buf([self.leave_one(ask).await]),
            asks => join_all(asks.iter().map(|ask| self.leave_one(ask))).await.into(),
        }
    }

    async fn leave_one(self: &Arc<Self>, ask: &Leave) -> Result<()> {
        // Who holds in another client has no claim here.
        if let (Some(session), Manner::Evict) = (ask.claim.id.session(), ask.manner) {
            return Box::pin(self.server.evict(&*self.side().await?, &ask.claim.name, session)).await;
        }
        let left = {
            let mut table = self.table();
            table.leave(ask.claim.id, ask.manner).map(|(key, held)| {
                if held && ask.manner != Manner::Release {
                    self.alarm.send_replace(());
                }
                (table.next(&key), self.releases.begin(&ask.claim))
            })
        };
        let Some((command, _release)) = left else {
            // This may repeat a release that is still in flight, and must not confirm it early.
            if let Some(earlier) = self.releases.end(&ask.claim.name, self.server.env(), Duration::MAX) {
                earlier.await;
            }
            return Ok(());
        };
        match command {
            None => Ok(()),
            Some(Command::LetGo { key, grip }) => self.let_go(key, grip).await,
            Some(Command::Take { key, claim, after: Some(grip) }) => {
                Box::pin(self.hand_over(key, claim, grip)).await
            }
            other => {
                self.follow(other);
                Ok(())
            }
        }
    }

    /// A claim's owner waits for it.
    pub(super) fn stay(self: &Arc<Self>, id: ClaimId) {
        let next = {
            let mut table = self.table();
            table.stay(id).and_then(|key| table.next(&key))
        };
        self.follow(next);
    }

    /// Does what is to be done, and what comes of that, in the background.
    pub(super) fn follow(self: &Arc<Self>, command: Option<Command<S::Key, S::Session>>) {
        if let Some(command) = command {
            self.runtime.spawn(Arc::clone(self).perform(command));
        }
    }

    fn perform(
        self: Arc<Self>,
        command: Command<S::Key, S::Session>,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async move {
            // Whoever is concerned asks again, or is told that its session is lost.
            match command {
                Command::Take { key, claim, after: Some(grip) } => {
                    drop(self.hand_over(key, claim, grip).await)
                }
                Command::Take { key, claim, after: None } => drop(self.take(key, claim, None, false).await),
                Command::Admit { key, claims } => drop(self.admit(key, claims).await),
                Command::LetGo { key, grip } => drop(self.let_go(key, grip).await),
                Command::Pursue { key, pursuit } => self.pursue(key, pursuit).await,
            }
        })
    }

    /// Lets go of a key that the next one in the queue is to take; whether it was let go of.
    async fn hand_over(
        self: &Arc<Self>,
        key: S::Key,
        next: Requester,
        grip: HeldLock<S::Session>,
    ) -> Result<()> {
        let link = Arc::clone(&grip.link);
        if self.main.open().is_none_or(|main| !Arc::ptr_eq(&main, &link)) {
            // The next one takes it by the main session, which may be silent, or lost with no other to be had.
            let left = self.let_go(key.clone(), grip).await;
            self.follow(Some(Command::Take { key, claim: next, after: None }));
            return left;
        }
        let taken = self.take(key, next, Some(grip), false).await;
        // What the next one cannot have is let go of all the same, unless the session was lost on the way.
        if link.is_over() { taken.map(drop) } else { Ok(()) }
    }

    /// Takes a key if it is free, and returns whether it was busy. `after` is released in the same round trip, so a session that
    /// waits in the server comes first.
    async fn take(
        self: &Arc<Self>,
        key: S::Key,
        requester: Requester,
        after: Option<HeldLock<S::Session>>,
        first: bool,
    ) -> Result<bool> {
        let reused = self.main.open();
        let mut taken = self.try_take(&key, requester, after).await;
        // The server ends a session that was idle for too long, and the client may learn that only from its next request.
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
        self.follow(next);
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
        if let Some(grip) = after {
            match &main {
                Ok(main) if Arc::ptr_eq(main, &grip.link) => free = Some((key.clone(), grip.shared)),
                // If that fails, the session is lost.
                _ => drop(Box::pin(self.let_go(key.clone(), grip)).await),
            }
        }
        let main = main?;
        let token = self.server.exchange(&main, free, Some((key.clone(), requester.shared))).await?;
        Ok(match token {
            Some(token) => Taken::Had(HeldLock { link: main, shared: requester.shared, seat: None }, token),
            None => Taken::Busy,
        })
    }

    /// Admits more readers, unless a writer waits in the server. Returns whether one was kept out for that reason.
    async fn admit(self: &Arc<Self>, key: S::Key, claims: Batch<ClaimId>) -> Result<bool> {
        let side = self.side().await;
        let probe = async |_| self.server.admit(side.as_ref().map_err(Error::clone)?, key.clone()).await;
        let tokens = join_all(claims.iter().copied().map(probe)).await;
        // A reader whose request has failed is kept out too.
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
        self.follow(next);
        tokens.into_iter().try_fold(false, |is_busy, token| Ok(token?.is_none() || is_busy))
    }

    /// Lets go of a key.
    pub(super) async fn let_go(&self, key: S::Key, grip: HeldLock<S::Session>) -> Result<()> {
        let HeldLock { link, shared, seat } = grip;
        if link.is_over() {
            return Ok(());
        }
        let expired = self.has_expired(&link);
        if let Err(error) = self.server.exchange(&link, Some((key, shared)), None).await {
            // The failure has ended the session, if the server had not already.
            return if expired { Ok(()) } else { Err(error) };
        }
        if let Some(seat) = seat {
            self.put_back(link, seat);
        }
        Ok(())
    }

    /// Whether a session has been idle for as long as the server keeps it.
    fn has_expired(&self, session: &S::Session) -> bool {
        !session.kept().is_zero() && self.now().since(session.heard()) >= session.kept()
    }

    /// The session for what is free, which the server keeps for so long.
    pub(super) async fn main(self: &Arc<Self>, ttl: Duration) -> Result<Arc<S::Session>> {
        self.longest.fetch_max(u64::try_from(ttl.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
        let main = self.main.session(self).await?;
        if main.kept() < ttl {
            Box::pin(self.server.keep(&main, ttl)).await.map_err(|e| e.with_outcome(Outcome::NotApplied))?;
            // The next heartbeat was planned for another idle timeout.
            self.look_at(self.now() + ttl / BEATS);
        }
        Ok(main)
    }

    /// The longest TTL that was asked for.
    pub(super) fn longest(&self) -> Duration {
        Duration::from_nanos(self.longest.load(Ordering::Relaxed))
    }

    /// Does for each key what is to be done next.
    pub(super) fn go_on(self: &Arc<Self>, keys: Vec<S::Key>) {
        for key in keys {
            let next = self.table().next(&key);
            self.follow(next);
        }
    }
}

fn queued(ahead: u32, ttl: Duration) -> Standing {
    let ttl = ttl.min(WAITING_TTL_MAX);
    // The server tells of every lock that goes, and the client itself of its own: there is nothing to look for earlier.
    Standing::Queued { ahead, ttl, look_again: ttl }
}

fn busy() -> Error {
    Error::new(ErrorKind::Unavailable, "refresh", "another request for this claim is under way")
}
