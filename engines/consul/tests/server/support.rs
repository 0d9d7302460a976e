//! Test helpers: engines and clients on a server, and shorthands for single-claim requests.

use std::time::Duration;

use leasehold_consul::{Config, Consul};
use leasehold_core::claim::{Leave, Manner};
use leasehold_core::kit::ordered::Ordered;
use leasehold_core::url::EngineUrl;
use leasehold_core::{
    Claim, ClaimId, ClaimRef, Client, Engine, Env, Hint, Meta, Name, Page, Query, Refresh, Result, Standing,
    Token,
};
use leasehold_testkit::consul::Consul as Server;
use leasehold_testkit::requests::without_time_outs;
use leasehold_testkit::wakeups::frozen_clock;

pub(crate) use leasehold_testkit::events::*;

/// A TTL longer than any test, so that a leaked claim hangs its test.
pub(crate) const LONG: Duration = Duration::from_secs(3600);

/// Consul's minimum TTL.
pub(crate) const SHORT: Duration = Duration::from_secs(10);

/// The ACL policy that `docs/engines/consul.md` recommends, for `prefix=locks/`.
pub(crate) fn documented_policy() -> &'static str {
    let page = include_str!("../../../../docs/engines/consul.md");
    page.split_once("```hcl").unwrap().1.split_once("```").unwrap().0
}

/// The settings of this URL, with these variables in place of the environment.
pub(crate) fn config(url: &str, variables: &[(&str, &str)]) -> Result<Config> {
    Config::from_url(EngineUrl::parse(url)?.with_variables(variables.iter().copied()))
}

/// An engine on the server of this URL.
pub(crate) async fn try_open(url: &str) -> Result<Consul> {
    leasehold_consul::open(config(url, &[])?, Env::system()).await
}

pub(crate) async fn open(url: &str) -> Consul {
    try_open(url).await.unwrap()
}

/// An engine whose requests never time out and whose claims never expire. On the system clock, a waiting claim that the
/// test does not refresh would expire after 5 s, and background checks would add to the requests that the test counts.
pub(crate) async fn open_without_timers(url: &str) -> Consul {
    // The store still reads the real time, because it needs that to distinguish an interrupted blocking query from one
    // that timed out.
    let engine = leasehold_consul::open(config(url, &[]).unwrap(), without_time_outs()).await.unwrap();
    Ordered::new(engine.store().clone(), frozen_clock())
}

/// A client with its own engine.
pub(crate) async fn client(url: &str, ttl: Duration) -> Client {
    Client::builder(open(url).await).ttl(ttl).spawn().unwrap()
}

/// An exclusive claim with a TTL of an hour.
pub(crate) fn claim(resource: &str, id: u128) -> Claim {
    Claim {
        name: Name::new(resource).unwrap(),
        id: ClaimId(id),
        capacity: 1,
        weight: 1,
        ttl: LONG,
        at_least: Duration::ZERO,
        raise: None,
        meta: Meta { owner: "test".into(), payload: None },
    }
}

/// A claim with the given weight and capacity.
pub(crate) fn share(resource: &str, id: u128, (weight, capacity): (u32, u32)) -> Claim {
    Claim { capacity, weight, ..claim(resource, id) }
}

/// Shorthands for single-claim requests.
pub(crate) trait One: Engine {
    fn try_join(&self, claim: &Claim) -> impl Future<Output = Result<Standing>> {
        let reply = self.join(std::slice::from_ref(claim));
        async { reply.await.remove(0) }
    }

    fn join_one(&self, claim: &Claim) -> impl Future<Output = Standing> {
        let reply = self.try_join(claim);
        async { reply.await.unwrap() }
    }

    fn try_refresh(&self, claim: &Claim) -> impl Future<Output = Result<Standing>> {
        let reply = self.refresh(&[Refresh { claim: claim.key(), ttl: claim.ttl, raise: None }]);
        async { reply.await.remove(0) }
    }

    fn refresh_one(&self, claim: &Claim) -> impl Future<Output = Standing> {
        let reply = self.try_refresh(claim);
        async { reply.await.unwrap() }
    }

    fn end(&self, claim: ClaimRef, manner: Manner) -> impl Future<Output = Result<()>> {
        let reply = self.leave(&[Leave { claim, manner }]);
        async { reply.await.remove(0).map(drop) }
    }

    fn release(&self, claim: &Claim) -> impl Future<Output = ()> {
        let reply = self.end(claim.key(), Manner::Release);
        async { reply.await.unwrap() }
    }

    /// Joins several claims in one request.
    fn join_all(&self, claims: &[Claim]) -> impl Future<Output = Vec<Standing>> {
        let reply = self.join(claims);
        async { reply.await.into_iter().map(Result::unwrap).collect() }
    }

    fn refresh_all(&self, claims: &[Claim]) -> impl Future<Output = Vec<Standing>> {
        let asks: Vec<_> =
            claims.iter().map(|c| Refresh { claim: c.key(), ttl: c.ttl, raise: None }).collect();
        let reply = self.refresh(&asks);
        async { reply.await.into_iter().map(Result::unwrap).collect() }
    }

    fn page(&self, prefix: &str) -> impl Future<Output = Page> {
        let page = self.inspect(Query { prefix: prefix.to_owned(), limit: 100, after: None }, None);
        async { page.await.unwrap() }
    }

    /// Waits for a waiter's next hint.
    fn hint(&self, claim: &Claim) -> impl Future<Output = Hint> {
        use futures_util::StreamExt;
        let mut hints = self.watch(&claim.key());
        async move { within("a hint comes", hints.next()).await.expect("it waits") }
    }
}

impl One for Consul {}

/// The token of a held claim.
pub(crate) fn token(standing: &Standing) -> Token {
    match standing {
        Standing::Held { token, .. } => *token,
        other => panic!("not held: {other:?}"),
    }
}

/// The number of claims ahead of a waiter.
pub(crate) fn ahead(standing: &Standing) -> u32 {
    match standing {
        Standing::Queued { ahead, .. } => *ahead,
        other => panic!("not queued: {other:?}"),
    }
}

/// The session that holds a lock key.
pub(crate) fn lock_session(server: &Server, name: &str) -> Option<String> {
    let key = server.key(&format!("{name}/.lock")).unwrap()?;
    key["Session"].as_str().map(str::to_owned)
}

/// The number of a lock's holders and waiters.
pub(crate) async fn claim_count(engine: &impl One, name: &str) -> usize {
    try_claim_count(engine, name).await.unwrap()
}

pub(crate) async fn try_claim_count(engine: &impl One, name: &str) -> Result<usize> {
    let page = engine.inspect(Query { prefix: name.to_owned(), limit: 100, after: None }, None).await?;
    let queues = page.queues.iter().filter(|queue| queue.name.as_str() == name);
    Ok(queues.map(|queue| queue.claims.len()).sum())
}
