//! Shared code for engines that keep their queues in an SQL table.
//!
//! [`Op`] and [`Answer`] are the items and results of a [`Batcher`]. A batch skips claims whose rows another
//! transaction has locked; [`Waiting`] retries those on a second batcher, where blocking on a row lock does not
//! delay the first. [`Renewals`] repeats overdue renewals on a new connection. [`Pager`] builds the pages of `inspect` from rows.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;

use crate::claim::{Claim, Leave, Refresh, WAITING_TTL_MAX};
use crate::clock::Env;
use crate::engine::{Batch, ClaimView, Page, QueueView, Reply, Standing};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::kit::batcher::{Batcher, Submitted};
use crate::kit::detach::{DetachOnDrop, detach_on_drop};
use crate::kit::hedge::{Hedge, shortest_ttl};
use crate::name::Name;
use crate::util::Work;

/// Renewals that came together wait this part of the shortest TTL among them for those of them that are late.
const LATE_PART: u32 = 12;

/// A page of queues in the making, from rows in the order of their names.
#[derive(Debug)]
pub struct Pager {
    page: Page,
    limit: usize,
    after: Option<Vec<u8>>,
    /// How many names have come since it was asked whether that was all.
    names: usize,
    full: bool,
}

impl Pager {
    /// For so many queues behind this name.
    pub fn new(after: Option<&Name>, limit: usize) -> Self {
        let after = after.map(|name| name.as_str().as_bytes().to_vec());
        Self { page: Page::default(), limit, after, names: 0, full: false }
    }

    /// Behind which name the next rows are to come, of one name more than the limit.
    pub fn after(&self) -> Option<&[u8]> {
        self.after.as_deref()
    }

    /// Takes in a row. Other programs may lock what we do not allow as a name: that is left out.
    pub fn add(&mut self, name: &[u8], capacity: u32, claim: ClaimView) {
        if self.full {
            return;
        }
        if self.after.as_deref() != Some(name) {
            self.names += 1;
            self.after = Some(name.to_vec());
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

    /// The page, if it is full or there are no more rows. With names left out there may be room for those that come behind them.
    pub fn page(&mut self) -> Option<Page> {
        let last = std::mem::take(&mut self.names) <= self.limit;
        (self.full || last).then(|| std::mem::take(&mut self.page))
    }
}

/// What a caller asks.
#[derive(Debug)]
pub enum Op {
    /// To queue claims.
    Join(Batch<Claim>),
    /// To renew them.
    Refresh(Batch<Refresh>),
    /// To end them.
    Leave(Batch<Leave>),
}

/// What it is answered.
#[derive(Debug)]
pub struct Answer {
    /// `None` for those whose rows somebody else has in hand.
    standings: Batch<Option<Result<Standing>>>,
    /// These; in a box, for there are seldom any.
    rest: Option<Box<Op>>,
    /// How long the others may wait for them, if they have their answers.
    timeout: Duration,
}

impl Op {
    /// How many claims it is about.
    pub fn size(&self) -> usize {
        match self {
            Self::Join(claims) => claims.len(),
            Self::Refresh(asks) => asks.len(),
            Self::Leave(asks) => asks.len(),
        }
    }

    /// The lock that it is about, or the first of them.
    pub fn name(&self) -> Option<&Name> {
        match self {
            Self::Join(claims) => claims.first().map(|claim| &claim.name),
            Self::Refresh(asks) => asks.first().map(|ask| &ask.claim.name),
            Self::Leave(asks) => asks.first().map(|ask| &ask.claim.name),
        }
    }

    /// Answered like this, one for each claim; `None` if its row is in somebody else's hand. For a leave any standing will do.
    pub fn answered(self, standings: Batch<Option<Result<Standing>>>) -> Answer {
        fn rest<T>(asks: Batch<T>, standings: &[Option<Result<Standing>>]) -> Batch<T> {
            asks.into_iter()
                .zip(standings)
                .filter_map(|(ask, known)| known.is_none().then_some(ask))
                .collect()
        }
        // A hold that has been renewed must hear of it in time.
        let timeout = match &self {
            Self::Refresh(asks) if standings.iter().any(Option::is_some) => {
                asks.iter().map(|ask| ask.ttl.min(WAITING_TTL_MAX)).min().unwrap_or_default() / LATE_PART
            }
            _ => Duration::MAX,
        };
        let rest = standings.iter().any(Option::is_none).then(|| match self {
            Self::Join(claims) => Self::Join(rest(claims, &standings)),
            Self::Refresh(asks) => Self::Refresh(rest(asks, &standings)),
            Self::Leave(asks) => Self::Leave(rest(asks, &standings)),
        });
        Answer { standings, rest: rest.map(Box::new), timeout }
    }
}

/// Where those are asked for whose rows were in somebody else's hand.
#[derive(Debug)]
pub struct Waiting {
    batcher: Batcher<Op, Answer>,
    env: Env,
    runtime: Handle,
}

impl Waiting {
    /// The batcher must answer each claim.
    pub fn new(batcher: Batcher<Op, Answer>, env: Env, runtime: Handle) -> Self {
        Self { batcher, env, runtime }
    }

    /// The whole answer, once those who have to wait are answered too.
    ///
    /// # Cancel safety
    /// Dropped on the way, it goes on in the background.
    pub fn for_all_of(&self, first: Submitted<Op, Answer>) -> DetachOnDrop<Batch<Result<Standing>>> {
        let (batcher, env) = (self.batcher.clone(), self.env.clone());
        detach_on_drop(&self.runtime, async move {
            let Answer { standings, rest, timeout } = first.await;
            let mut late = Batch::new();
            if let Some(rest) = rest {
                let size = rest.size();
                let answer = env.clock.in_time(env.now() + timeout, batcher.submit(*rest, size)).await;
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
    batcher: Mutex<Batcher<Op, Answer>>,
    new_batcher: Box<dyn Fn() -> Batcher<Op, Answer> + Send + Sync>,
    reconnect: Box<dyn Fn() -> Work<bool> + Send + Sync>,
    env: Env,
}

impl std::fmt::Debug for Renewals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Renewals").finish_non_exhaustive()
    }
}

impl Renewals {
    /// The batchers wait for row locks, and `reconnect` replaces their connection.
    pub fn new(
        new_batcher: impl Fn() -> Batcher<Op, Answer> + Send + Sync + 'static,
        reconnect: impl Fn() -> Work<bool> + Send + Sync + 'static,
        env: Env,
    ) -> Arc<Self> {
        let (batcher, new_batcher) = (Mutex::new(new_batcher()), Box::new(new_batcher));
        Arc::new(Self { hedge: Hedge::default(), batcher, new_batcher, reconnect: Box::new(reconnect), env })
    }

    fn batcher(&self) -> MutexGuard<'_, Batcher<Op, Answer>> {
        self.batcher.lock().unwrap_or_else(PoisonError::into_inner)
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
        let (this, ttl, size, op) =
            (Arc::clone(self), shortest_ttl(asks), asks.len(), Op::Refresh(asks.into()));
        Reply::later(async move {
            let second = async {
                let submitted = this.batcher().submit(op, size);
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
    use crate::claim::{ClaimId, ClaimRef};
    use crate::token::Token;

    fn held(nth: u64) -> Standing {
        Standing::Held { token: Token::new(nth).unwrap(), ttl: Duration::from_secs(1) }
    }

    fn renewals(ids: std::ops::Range<u64>) -> Op {
        let ask = |id| {
            let claim = ClaimRef { name: Name::new("m").unwrap(), id: ClaimId(u128::from(id)) };
            // The late one's own time does not matter to the others.
            Refresh {
                claim,
                ttl: Duration::from_millis(if id % 2 == 1 { 1_000_000_000 } else { 120 }),
                raise: None,
            }
        };
        Op::Refresh(ids.map(ask).collect())
    }

    /// Answers each by its number, but for the odd ones.
    fn batcher(odd: fn(u64) -> Option<Result<Standing>>) -> Batcher<Op, Answer> {
        let answer = move |op: Op| {
            let Op::Refresh(asks) = &op else { panic!("only renewals are asked for") };
            let ids: Vec<u64> = asks.iter().map(|ask| ask.claim.id.0 as u64).collect();
            op.answered(
                ids.into_iter().map(|id| if id % 2 == 1 { odd(id) } else { Some(Ok(held(id))) }).collect(),
            )
        };
        let run = move |ops: Vec<Op>| -> Work<Vec<Answer>> {
            Box::pin(async move { ops.into_iter().map(answer).collect() })
        };
        Batcher::new(10, run, |rest| drop(tokio::spawn(rest)))
    }

    #[tokio::test]
    async fn the_late_get_their_own_answers() {
        let waiting = Waiting::new(batcher(|id| Some(Ok(held(id)))), Env::system(), Handle::current());
        let answers = waiting.for_all_of(batcher(|_| None).submit(renewals(2..7), 5)).await;
        let all: Vec<Standing> = answers.into_iter().map(Result::unwrap).collect();
        assert_eq!(all, (2..7).map(held).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn whoever_is_not_answered_at_all_does_not_get_the_answer_of_the_next() {
        let all_but_one = batcher(|id| (id != 3).then(|| Ok(held(id))));
        let waiting = Waiting::new(all_but_one, Env::system(), Handle::current());
        let answers = waiting.for_all_of(batcher(|_| None).submit(renewals(3..6), 3)).await;
        assert!(answers[0].as_ref().unwrap_err().is_transient());
        assert_eq!(answers[2].as_ref().unwrap(), &held(5));
    }

    #[tokio::test]
    async fn who_is_renewed_does_not_wait_for_ever_for_who_is_not() {
        let never = Batcher::new(10, |_| Box::pin(std::future::pending()), |rest| drop(tokio::spawn(rest)));
        let waiting = Waiting::new(never, Env::system(), Handle::current());
        let answers = waiting.for_all_of(batcher(|_| None).submit(renewals(2..4), 2)).await;
        assert_eq!(answers[0].as_ref().unwrap(), &held(2));
        assert!(answers[1].as_ref().unwrap_err().is_transient());
    }
}
