//! Short words for what tests ask of an engine: claims by name and number, requests of one item.
//!
//! What is refused or fails is a panic, unless the word begins with `try`.
//!
//! Nothing renews these claims, and a waiting claim expires after 5 s. A test that has many waiters, or does slow work while one
//! waits, must stop the clock that expires them: the server's with [`Server::stop_clock`](crate::Server::stop_clock), or the
//! engine's with [`frozen_clock`](crate::wakeups::frozen_clock).

use std::borrow::Borrow;
use std::time::Duration;

use futures_util::future::{join, join_all};
use leasehold_core::claim::{Leave, Manner};
use leasehold_core::clock::{BootClock, Env};
use leasehold_core::{
    Claim, ClaimId, ClaimRef, Engine, Error, ErrorKind, Meta, Name, Query, Refresh, Result, Standing, Token,
};

use crate::time::Timers;

const HALF_A_MINUTE: Duration = Duration::from_secs(30);

/// A claim to all of a mutex, for half a minute.
pub fn claim(resource: &str, id: u128) -> Claim {
    Claim {
        name: Name::new(resource).unwrap(),
        id: ClaimId(id),
        capacity: 1,
        weight: 1,
        ttl: HALF_A_MINUTE,
        at_least: Duration::ZERO,
        raise: None,
        meta: Meta { owner: "test".into(), payload: None },
    }
}

/// A claim to a part of something.
pub fn share(resource: &str, id: u128, (weight, capacity): (u32, u32)) -> Claim {
    Claim { capacity, weight, ..claim(resource, id) }
}

/// Which claim that is.
pub fn key(resource: &str, id: u128) -> ClaimRef {
    claim(resource, id).key()
}

/// What names a claim.
pub trait Which {
    /// Its place and id.
    fn key(&self) -> ClaimRef;

    /// For how long a look renews it.
    fn ttl(&self) -> Duration {
        HALF_A_MINUTE
    }
}

impl Which for ClaimRef {
    fn key(&self) -> ClaimRef {
        self.clone()
    }
}

impl Which for Claim {
    fn key(&self) -> ClaimRef {
        self.key()
    }

    fn ttl(&self) -> Duration {
        self.ttl
    }
}

/// Requests of one item.
pub trait One: Engine {
    /// Its standing, or why it is not known.
    fn try_join(&self, claim: impl Borrow<Claim>) -> impl Future<Output = Result<Standing>> {
        let reply = self.join(std::slice::from_ref(claim.borrow()));
        async { reply.await.remove(0) }
    }

    /// Its standing.
    fn join_one(&self, claim: impl Borrow<Claim>) -> impl Future<Output = Standing> {
        let reply = self.try_join(claim);
        async { reply.await.unwrap() }
    }

    /// Its standing after a renewal, or why it is not known.
    fn try_refresh(&self, claim: &impl Which, ttl: Duration) -> impl Future<Output = Result<Standing>> {
        let reply = self.refresh(&[Refresh { claim: claim.key(), ttl, raise: None }]);
        async { reply.await.remove(0) }
    }

    /// Its standing after a renewal for as long as it was asked for.
    fn look(&self, claim: &impl Which) -> impl Future<Output = Standing> {
        let reply = self.try_refresh(claim, claim.ttl());
        async { reply.await.unwrap() }
    }

    /// Ends it, or tells why that is not known.
    fn try_leave(&self, claim: &impl Which, manner: Manner) -> impl Future<Output = Result<()>> {
        let reply = self.leave(&[Leave { claim: claim.key(), manner }]);
        async { reply.await.remove(0).map(drop) }
    }

    /// Ends it as its owner does.
    fn release(&self, claim: &impl Which) -> impl Future<Output = ()> {
        let reply = self.try_leave(claim, Manner::Release);
        async { reply.await.unwrap() }
    }

    /// The names of so many locks at which somebody stands.
    fn names(&self, prefix: &str, limit: usize) -> impl Future<Output = Vec<String>> {
        let page = self.inspect(Query { prefix: prefix.to_owned(), limit, after: None }, None);
        async { page.await.unwrap().queues.iter().map(|q| q.name.to_string()).collect() }
    }
}

impl<E: Engine + ?Sized> One for E {}

/// The token of a held claim.
pub fn token(standing: &Standing) -> Token {
    match standing {
        Standing::Held { token, .. } => *token,
        other => panic!("not held: {other:?}"),
    }
}

/// How many are ahead of a waiting claim.
pub fn ahead(standing: &Standing) -> u32 {
    match standing {
        Standing::Queued { ahead, .. } => *ahead,
        other => panic!("not queued: {other:?}"),
    }
}

/// Hands over a `mutex`, a lock from `reader to writer` and one from `writer to reader`, each from claim 1 to claim 2; calls this when all
/// of them are held and waited for.
pub async fn hand_overs(engine: &(impl Engine + ?Sized), between: impl FnOnce()) {
    let (reads, writes) = ((1, 100), (100, 100));
    let pairs = [
        [claim("mutex", 1), claim("mutex", 2)],
        [share("reader to writer", 1, reads), share("reader to writer", 2, writes)],
        [share("writer to reader", 1, writes), share("writer to reader", 2, reads)],
    ];
    for [holds, waits] in pairs.clone() {
        token(&engine.join_one(holds).await);
        ahead(&engine.join_one(waits).await);
    }
    between();
    for [holds, waits] in pairs {
        engine.release(&holds.key()).await;
        token(&engine.look(&waits.key()).await);
    }
}

/// The names of all locks that somebody holds or waits for, asked for in pages of this many.
pub async fn listed(engine: &impl Engine, limit: usize) -> Vec<String> {
    let (mut query, mut names) = (Query { limit, ..Query::default() }, Vec::new());
    loop {
        let page = engine.inspect(query.clone(), None).await.expect("the engine answers");
        names.extend(page.queues.iter().map(|queue| queue.name.to_string()));
        match page.next {
            Some(next) => query.after = Some(next),
            None => return names,
        }
    }
}

/// An environment with the real time in which no timer fires, so that no request times out on a busy machine.
pub fn without_time_outs() -> Env {
    Timers::Never.on(BootClock)
}

/// For tests that count requests: a slow renewal is not sent twice, and no request times out. Short pauses, such as a first backoff, do end.
pub fn without_hedges() -> Env {
    Timers::UpTo(Duration::from_millis(100)).on(BootClock)
}

/// As a hundred tasks do that drop their guards and lock again: at each lock `again/N` the claim of the turn before leaves, and that of
/// this turn joins without waiting for the answer. Turns begin at 1. The tokens.
///
/// # Panics
/// If one of them has to wait.
pub async fn lock_again(engine: &impl Engine, turn: u128) -> Vec<Token> {
    let again = async |nth: u128| {
        let (name, id) = (format!("again/{nth:02}"), (nth + 1) * 1000 + turn);
        let before = key(&name, id - 1);
        let ((), standing) = join(engine.release(&before), engine.join_one(claim(&name, id))).await;
        token(&standing)
    };
    // Or tokio would put off some of the requests, and not others.
    crate::events::within("all hold again", tokio::task::coop::unconstrained(join_all((0..100).map(again))))
        .await
}

/// A claim that the database cannot store fails without affecting the rest of its batch. Returns its error.
pub async fn unstorable_claim_fails_alone(engine: &impl Engine, bad: Claim) -> Error {
    let answers = engine.join(&[claim("a", 1), bad, claim("c", 3)]).await;
    token(answers[0].as_ref().unwrap());
    token(answers[2].as_ref().unwrap());
    let error = answers[1].clone().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    error
}
