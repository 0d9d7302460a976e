//! Shared code for engines that keep their queues in an SQL table.
//!
//! [`Request`] and [`Answer`] are the items and results of a [`Batcher`]. A batch skips claims whose rows another
//! transaction has locked; [`Waiting`] retries those on a second batcher, where blocking on a row lock does not
//! delay the first. [`Renewals`] repeats overdue renewals on a new connection. [`Pager`] builds the pages of `inspect` from rows.
//! [`Stalls`] explains timeouts, and [`Sweeper`] deletes expired rows.

#[doc(hidden)]
pub mod fast_paths;
#[doc(hidden)]
pub mod loss;
#[doc(hidden)]
pub mod monitor;
mod stall;
mod sweep;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::runtime::Handle;

use crate::claim::{Claim, Leave, Refresh, WAITING_TTL_MAX};
use crate::clock::Env;
use crate::engine::{Batch, ClaimView, Left, Page, QueueView, Refusal, Reply, Standing};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::kit::batcher::{Batcher, Submitted};
use crate::kit::detach::{DetachOnDrop, detach_on_drop};
use crate::kit::hedge::{Hedge, shortest_ttl};
use crate::name::Name;
use crate::sync::Unpoisoned;
use crate::util::Work;

pub use stall::{Stall, Stalls};
pub use sweep::{Sweeper, Tables};

/// If some renewals of a request were skipped, the answered ones wait for them for at most the shortest TTL divided by this.
const SKIPPED_WAIT_DIVISOR: u32 = 12;

/// The value that a batch returns for a leave whose claim was [missing](Left::Missing).
pub const MISSING: Standing = Standing::Refused(Refusal::Busy);

/// Converts a batch's results for leaves.
pub fn left(results: Batch<Result<Standing>>) -> Batch<Result<Left>> {
    results.into_iter().map(|result| result.map(|standing| Left::missing_if(standing == MISSING))).collect()
}

/// Builds a page of queues from rows that are sorted by lock name.
#[derive(Debug)]
pub struct Pager {
    page: Page,
    limit: usize,

    full: bool,
}

impl Pager {
    /// Starts a page of at most `limit` queues.
    pub fn new(limit: usize) -> Self {
        Self { page: Page::default(), limit, full: false }
    }

    /// Adds a row. It is skipped if its name is not a valid [`Name`], which another program's lock may have.
    pub fn add(&mut self, name: &[u8], capacity: u32, claim: ClaimView) {
        if self.full {
            return;
        }

        let Some(name) = std::str::from_utf8(name).ok().and_then(|name| Name::new(name).ok()) else { return };
        let queues = &mut self.page.queues;
        if let Some(queue) = queues.last_mut().filter(|queue| queue.name == name) {
            queue.claims.push(claim);
        } else if queues.len() == self.limit {
            self.page.next = queues.last().map(|queue| queue.name.clone());
            self.full = true;
        } else {
            queues.push(QueueView { name, capacity, claims: vec![claim] });
        }
    }

    /// Returns the page. Its `next` is set only if a queue did not fit.
    pub fn finish(self) -> Page {
        self.page
    }
}

/// Answers concurrent reads of [single locks](crate::Query::first) with one call of `read`. That gets at most `size_max` distinct
/// names, and must return all their queues.
pub fn single_reads(
    size_max: usize,
    runtime: Handle,
    read: impl Fn(Vec<Name>) -> Work<Result<Page>> + Send + Sync + 'static,
) -> Batcher<Name, Result<Page>> {
    let run = move |names: Vec<Name>| -> Work<Vec<_>> {
        let all = read(BTreeSet::from_iter(&names).into_iter().cloned().collect());
        Box::pin(async move {
            let all = all.await;
            let page = |name: Name| {
                let queues = &all.as_ref().map_err(Clone::clone)?.queues;
                let queue = queues.iter().find(|queue| queue.name == name).cloned();
                Ok(Page { queues: queue.into_iter().collect(), next: Some(name), incomplete: None })
            };
            names.into_iter().map(page).collect()
        })
    };
    Batcher::new(size_max, run, move |rest| drop(runtime.spawn(rest)))
}

/// A call of one of the [`Engine`](crate::Engine)'s methods for claims.
#[derive(Debug)]
pub enum Request {
    /// Adds claims to their queues.
    Join(Batch<Claim>),
    /// Grants claims at once, or refuses them.
    Try(Batch<Claim>),
    /// Renews claims.
    Refresh(Batch<Refresh>),
    /// Ends claims.
    Leave(Batch<Leave>),
}

/// A batch's results for one request.
#[derive(Debug)]
pub struct Answer {
    /// `None` for each claim that was skipped, because another transaction has locked its row.
    standings: Batch<Option<Result<Standing>>>,
    /// The request for the skipped claims. It is boxed because it is rare.
    skipped: Option<Box<Request>>,
    /// How long the other results may wait for those of the skipped claims.
    timeout: Duration,
}

impl Request {
    /// The number of its claims.
    pub fn size(&self) -> usize {
        match self {
            Self::Join(claims) | Self::Try(claims) => claims.len(),
            Self::Refresh(asks) => asks.len(),
            Self::Leave(asks) => asks.len(),
        }
    }

    /// The lock of its first claim.
    pub fn name(&self) -> Option<&Name> {
        match self {
            Self::Join(claims) | Self::Try(claims) => claims.first().map(|claim| &claim.name),
            Self::Refresh(asks) => asks.first().map(|ask| &ask.claim.name),
            Self::Leave(asks) => asks.first().map(|ask| &ask.claim.name),
        }
    }

    /// Builds the answer to this call from its results, one for each claim. `None` marks a skipped claim. The result of a
    /// leave is [`MISSING`] if the claim did not exist, and any other standing if it did.
    pub fn answered(self, standings: Batch<Option<Result<Standing>>>) -> Answer {
        // A client must learn of a successful renewal before its lease ends.
        let timeout = match &self {
            Self::Refresh(asks) if standings.iter().any(Option::is_some) => {
                shortest_ttl(asks).min(WAITING_TTL_MAX) / SKIPPED_WAIT_DIVISOR
            }
            _ => Duration::MAX,
        };
        let skipped = standings.iter().any(Option::is_none).then(|| {
            Box::new(match self {
                Self::Join(claims) => Self::Join(skipped(claims, &standings)),
                Self::Try(claims) => Self::Try(skipped(claims, &standings)),
                Self::Refresh(asks) => Self::Refresh(skipped(asks, &standings)),
                Self::Leave(asks) => Self::Leave(skipped(asks, &standings)),
            })
        });
        Answer { standings, skipped, timeout }
    }
}

/// The items that have no result.
fn skipped<T>(items: Batch<T>, standings: &[Option<Result<Standing>>]) -> Batch<T> {
    items.into_iter().zip(standings).filter_map(|(item, known)| known.is_none().then_some(item)).collect()
}

/// Retries the claims that a batch has skipped.
#[derive(Debug)]
pub struct Waiting {
    batcher: Batcher<Request, Answer>,
    env: Env,
    runtime: Handle,
}

impl Waiting {
    /// `batcher` sends the retries. A claim that it skips again fails as unavailable.
    pub fn new(batcher: Batcher<Request, Answer>, env: Env, runtime: Handle) -> Self {
        Self { batcher, env, runtime }
    }

    /// The results of all claims of a submitted request, after retrying the skipped ones.
    ///
    /// # Cancel safety
    /// If the future is dropped, it finishes in the background.
    pub fn for_all_of(&self, first: Submitted<Request, Answer>) -> DetachOnDrop<Batch<Result<Standing>>> {
        let (batcher, env) = (self.batcher.clone(), self.env.clone());
        detach_on_drop(&self.runtime, async move {
            let Answer { standings, skipped, timeout } = first.await;
            let mut late = Batch::new();
            if let Some(skipped) = skipped {
                let size = standings.iter().filter(|known| known.is_none()).count();
                let answer = env.clock.in_time(env.now() + timeout, batcher.submit(*skipped, size)).await;
                late = answer.map(|answer| answer.standings).unwrap_or_default();
            }
            let mut late = late.into_iter();
            standings
                .into_iter()
                .map(|known| known.or_else(|| late.next().flatten()).unwrap_or_else(|| Err(row_locked())))
                .collect()
        })
    }
}

/// [Hedges](super::hedge) renewals. Each new connection gets its own batcher for the second attempts, because any earlier batcher
/// may be waiting for a dead connection.
pub struct Renewals {
    hedge: Hedge,
    batcher: Mutex<Batcher<Request, Answer>>,
    new_batcher: Box<dyn Fn() -> Batcher<Request, Answer> + Send + Sync>,
    reconnect: Box<dyn Fn() -> Work<bool> + Send + Sync>,
    env: Env,
}

impl std::fmt::Debug for Renewals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Renewals").finish_non_exhaustive()
    }
}

impl Renewals {
    /// `new_batcher` must create batchers that wait for row locks instead of skipping them. `reconnect` must replace the
    /// connection that they use, and return whether it succeeded.
    pub fn new(
        new_batcher: impl Fn() -> Batcher<Request, Answer> + Send + Sync + 'static,
        reconnect: impl Fn() -> Work<bool> + Send + Sync + 'static,
        env: Env,
    ) -> Arc<Self> {
        let (batcher, new_batcher) = (Mutex::new(new_batcher()), Box::new(new_batcher));
        Arc::new(Self { hedge: Hedge::default(), batcher, new_batcher, reconnect: Box::new(reconnect), env })
    }

    fn batcher(&self) -> MutexGuard<'_, Batcher<Request, Answer>> {
        self.batcher.lock().unpoisoned()
    }

    async fn reconnect(&self) -> bool {
        let is_new = (self.reconnect)().await;
        if is_new {
            *self.batcher() = (self.new_batcher)();
        }
        is_new
    }

    /// The reply to the renewals `asks`, whose first attempt has been submitted.
    pub fn reply(
        self: &Arc<Self>,
        asks: &[Refresh],
        first: DetachOnDrop<Batch<Result<Standing>>>,
    ) -> Reply<Standing> {
        let (this, ttl, size, request) =
            (Arc::clone(self), shortest_ttl(asks), asks.len(), Request::Refresh(asks.into()));
        Reply::later(async move {
            let second = async {
                let submitted = this.batcher().submit(request, size);
                let standings = submitted.await.standings.into_iter();
                standings.map(|known| known.unwrap_or_else(|| Err(row_locked()))).collect()
            };
            this.hedge.run(&this.env, ttl, first, this.reconnect(), second).await
        })
    }
}

fn row_locked() -> Error {
    let message = "another transaction keeps the lock's row locked; retry, or end that transaction";
    Error::new(ErrorKind::Unavailable, "request", message).with_outcome(Outcome::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::claim::{ClaimId, ClaimRef, Meta};
    use crate::token::Token;

    fn held(nth: u64) -> Standing {
        Standing::Held { token: Token::new(nth).unwrap(), ttl: Duration::from_secs(1) }
    }

    fn renewals(ids: std::ops::Range<u64>) -> Request {
        let ask = |id| {
            let claim = ClaimRef { name: Name::new("m").unwrap(), id: ClaimId(u128::from(id)) };
            // The long TTL of a skipped claim must not delay the others.
            Refresh {
                claim,
                ttl: Duration::from_millis(if id % 2 == 1 { 1_000_000_000 } else { 120 }),
                raise: None,
            }
        };
        Request::Refresh(ids.map(ask).collect())
    }

    /// Grants each even id with that token, and leaves the odd ones to `odd`.
    fn batcher(odd: fn(u64) -> Option<Result<Standing>>) -> Batcher<Request, Answer> {
        let answer = move |request: Request| {
            let Request::Refresh(asks) = &request else { panic!("only renewals are asked for") };
            let ids: Vec<u64> = asks.iter().map(|ask| ask.claim.id.0 as u64).collect();
            request.answered(
                ids.into_iter().map(|id| if id % 2 == 1 { odd(id) } else { Some(Ok(held(id))) }).collect(),
            )
        };
        let run = move |requests: Vec<Request>| -> Work<Vec<Answer>> {
            Box::pin(async move { requests.into_iter().map(answer).collect() })
        };
        Batcher::new(10, run, |rest| drop(tokio::spawn(rest)))
    }

    #[tokio::test]
    async fn skipped_claims_get_their_own_answers() {
        let waiting = Waiting::new(batcher(|id| Some(Ok(held(id)))), Env::system(), Handle::current());
        let answers = waiting.for_all_of(batcher(|_| None).submit(renewals(2..7), 5)).await;
        let all: Vec<Standing> = answers.into_iter().map(Result::unwrap).collect();
        assert_eq!(all, (2..7).map(held).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn a_claim_skipped_twice_fails_without_shifting_other_answers() {
        let all_but_one = batcher(|id| (id != 3).then(|| Ok(held(id))));
        let waiting = Waiting::new(all_but_one, Env::system(), Handle::current());
        let answers = waiting.for_all_of(batcher(|_| None).submit(renewals(3..6), 3)).await;
        assert!(answers[0].as_ref().unwrap_err().is_transient());
        assert_eq!(answers[2].as_ref().unwrap(), &held(5));
    }

    #[test]
    fn a_skipped_try_is_repeated_as_a_try() {
        let claim = |id| Claim {
            name: Name::new("m").unwrap(),
            id: ClaimId(id),
            capacity: 1,
            weight: 1,
            ttl: Duration::from_secs(1),
            at_least: Duration::ZERO,
            raise: None,
            meta: Meta { owner: "test".into(), payload: None },
        };
        let answer =
            Request::Try((1..=2).map(claim).collect()).answered(vec![Some(Ok(held(1))), None].into());
        let Some(Request::Try(skipped)) = answer.skipped.as_deref() else { panic!("{answer:?}") };
        assert_eq!(skipped.iter().map(|claim| claim.id).collect::<Vec<_>>(), [ClaimId(2)]);
    }

    #[tokio::test]
    async fn a_skipped_renewal_delays_the_others_only_briefly() {
        let never = Batcher::new(
            10,
            |_: Vec<Request>| Box::pin(std::future::pending()),
            |rest| drop(tokio::spawn(rest)),
        );
        let waiting = Waiting::new(never, Env::system(), Handle::current());
        let answers = waiting.for_all_of(batcher(|_| None).submit(renewals(2..4), 2)).await;
        assert_eq!(answers[0].as_ref().unwrap(), &held(2));
        assert!(answers[1].as_ref().unwrap_err().is_transient());
    }
}
