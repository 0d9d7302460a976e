//! Sends requests directly to an engine, as a client's driver does, and records their times.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use leasehold::{Engine, Env, Moment, Name, Result, Token};
use leasehold_core::claim::{CAPACITY_MAX, Claim, ClaimId, Leave, Manner, Meta, Refresh, WAITING_TTL_MAX};
use leasehold_core::engine::{Batch, Hints, Query, QueueView, Refusal, Standing};

use crate::verdict::{Failure, Verdict, ensure, note};
use crate::wait::Waits;

/// A TTL that no test outlives.
pub(crate) const LONG: Duration = Duration::from_secs(120);

/// The event that [`Probe::until_held`] waits for.
pub(crate) const NEXT_IS_HELD: &str = "the next in the queue is held";

/// The poll interval for state that sends no notification when it changes.
const LOOK: Duration = Duration::from_millis(5);

/// A reply, with the times at which the request was sent and answered. The engine received the request between the two.
#[derive(Clone, Debug)]
pub(crate) struct Told {
    pub(crate) standing: Standing,
    pub(crate) sent: Moment,
    pub(crate) answered: Moment,
}

impl Told {
    /// The token, if the claim is held.
    pub(crate) fn token(&self) -> Option<Token> {
        match self.standing {
            Standing::Held { token, .. } => Some(token),
            _ => None,
        }
    }

    pub(crate) fn held(&self) -> Verdict<Token> {
        self.token().ok_or_else(|| Failure::Violation(format!("it must be held, but is {:?}", self.standing)))
    }

    /// How many claims are ahead of this one. Fails unless the claim is waiting.
    pub(crate) fn ahead(&self) -> Verdict<u32> {
        match self.standing {
            Standing::Queued { ahead, .. } => Ok(ahead),
            _ => Err(Failure::Violation(format!("it must wait, but is {:?}", self.standing))),
        }
    }

    pub(crate) fn busy(&self) -> Verdict {
        let is_busy = self.standing == Standing::Refused(Refusal::Busy);
        ensure!(is_busy, "the try must be refused as busy, but is {:?}", self.standing);
        Ok(())
    }

    pub(crate) fn gone(&self) -> Verdict {
        ensure!(self.standing == Standing::Gone, "it must be gone, but is {:?}", self.standing);
        Ok(())
    }
}

/// An engine, and the clock that times its requests.
#[derive(Clone)]
pub(crate) struct Probe {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) env: Env,
    prefix: String,
    pub(crate) waits: Waits,
}

impl Probe {
    pub(crate) fn new(engine: Arc<dyn Engine>, env: Env, prefix: &str, waits: Waits) -> Self {
        Self { engine, env, prefix: prefix.to_owned(), waits }
    }

    /// A new claim on a mutex.
    pub(crate) fn claim(&self, name: &str, ttl: Duration) -> Claim {
        Claim {
            name: Name::new(&format!("{}{name}", self.prefix)).expect("the tests' names are good"),
            id: ClaimId(self.env.rng.next()),
            capacity: 1,
            weight: 1,
            ttl: ttl.min(self.engine.info().ttl_max),
            at_least: Duration::ZERO,
            raise: None,
            meta: Meta { owner: "behavior".into(), payload: None },
        }
    }

    /// A new claim on `weight` of a lock's `capacity`.
    pub(crate) fn part(&self, name: &str, weight: u32, capacity: u32) -> Claim {
        Claim { weight, capacity, ..self.claim(name, LONG) }
    }

    pub(crate) fn reader(&self, name: &str) -> Claim {
        self.part(name, 1, CAPACITY_MAX)
    }

    pub(crate) fn writer(&self, name: &str) -> Claim {
        self.part(name, CAPACITY_MAX, CAPACITY_MAX)
    }

    /// Makes a request, with retries. The times in the result are those of the attempt that was answered.
    async fn told(&self, call: impl AsyncFn() -> Result<Standing>) -> Verdict<Told> {
        let (sent, standing) = self
            .waits
            .ask(async || {
                let sent = self.env.now();
                Ok((sent, call().await?))
            })
            .await?;
        Ok(Told { standing, sent, answered: self.env.now() })
    }

    pub(crate) async fn join(&self, claim: &Claim) -> Verdict<Told> {
        self.told(async || only(self.engine.join(slice::from_ref(claim)).await)).await
    }

    pub(crate) async fn try_claim(&self, claim: &Claim) -> Verdict<Told> {
        self.told(async || only(self.engine.try_claim(slice::from_ref(claim)).await)).await
    }

    /// The first join of a claim with a short TTL. If the server stalls for that whole TTL, `Gone` is a correct answer, and the
    /// claim joins again under a new id, as a client's would. An earlier `Gone` is returned.
    pub(crate) async fn join_short(&self, claim: &mut Claim) -> Verdict<Told> {
        let joining = async {
            loop {
                let told = self.join(claim).await?;
                if told.standing != Standing::Gone || told.answered < told.sent + claim.waiting_ttl() {
                    return Ok(told);
                }
                note(&format!("note: a join took longer than its TTL of {:?}; repeating it", claim.ttl));
                self.leave(claim).await?;
                claim.id = ClaimId(self.env.rng.next());
            }
        };
        self.waits.within("a join is answered within its TTL", joining).await?
    }

    /// Like [`join`](Self::join), from another task, as another user of the same client.
    pub(crate) async fn join_elsewhere(&self, claim: &Claim) -> Verdict<Told> {
        self.told(async || {
            let (engine, claim) = (Arc::clone(&self.engine), claim.clone());
            only(
                tokio::spawn(async move { engine.join(&[claim]).await })
                    .await
                    .expect("an engine does not panic"),
            )
        })
        .await
    }

    pub(crate) async fn refresh(&self, claim: &Claim) -> Verdict<Told> {
        let ask = Refresh { claim: claim.key(), ttl: claim.ttl, raise: claim.raise };
        self.told(async || only(self.engine.refresh(slice::from_ref(&ask)).await)).await
    }

    pub(crate) async fn end(&self, claim: &Claim, manner: Manner) -> Verdict {
        let leave = Leave { claim: claim.key(), manner };
        self.waits.ask(async || only(self.engine.leave(slice::from_ref(&leave)).await).map(drop)).await
    }

    pub(crate) async fn leave(&self, claim: &Claim) -> Verdict {
        self.end(claim, Manner::Release).await
    }

    /// Joins several claims in one request, and retries until each has a reply.
    pub(crate) async fn join_all(&self, claims: &[Claim]) -> Verdict<Vec<Standing>> {
        self.waits.ask(async || self.engine.join(claims).await.into_iter().collect()).await
    }

    /// The same for refreshes.
    pub(crate) async fn refresh_all(&self, claims: &[Claim]) -> Verdict<Vec<Standing>> {
        self.waits
            .ask(async || {
                let batch: Vec<_> =
                    claims.iter().map(|c| Refresh { claim: c.key(), ttl: c.ttl, raise: c.raise }).collect();
                self.engine.refresh(&batch).await.into_iter().collect()
            })
            .await
    }

    pub(crate) fn watch(&self, claim: &Claim) -> Hints {
        self.engine.watch(&claim.key())
    }

    /// This test's queues that are not empty.
    pub(crate) async fn queues(&self) -> Verdict<Vec<QueueView>> {
        self.list(&self.prefix, 100).await
    }

    /// The queues whose names start with `prefix`, read in pages of `limit`.
    pub(crate) async fn list(&self, prefix: &str, limit: usize) -> Verdict<Vec<QueueView>> {
        let mut queues = Vec::new();
        let mut after = None;
        loop {
            let query = Query { prefix: prefix.to_owned(), after, limit };
            let page = self.waits.ask(async || self.engine.inspect(query.clone(), None).await).await?;
            queues.extend(page.queues);
            match page.next {
                Some(next) => after = Some(next),
                None => return Ok(queues),
            }
        }
    }

    /// How many claims are in this claim's queue.
    pub(crate) async fn standing_in(&self, claim: &Claim) -> Verdict<usize> {
        let queues = self.queues().await?;
        Ok(queues.iter().find(|q| q.name == claim.name).map_or(0, |q| q.claims.len()))
    }

    /// Sleeps for one poll interval.
    pub(crate) async fn pause(&self) {
        self.until(self.env.now() + LOOK).await;
    }

    /// Sleeps until `at`.
    pub(crate) async fn until(&self, at: Moment) {
        self.env.clock.sleep_until(at).await;
    }

    /// Waits until `until`, and keeps refreshing a waiting claim meanwhile.
    pub(crate) async fn keep(&self, waiter: &Claim, until: Moment) -> Verdict {
        loop {
            self.until(until.min(self.env.now() + WAITING_TTL_MAX / 5)).await;
            if self.env.now() >= until {
                return Ok(());
            }
            self.refresh(waiter).await?;
        }
    }

    /// Refreshes a claim until its standing is as wanted.
    pub(crate) async fn refresh_until(
        &self,
        claim: &Claim,
        what: &str,
        so: impl Fn(&Standing) -> bool,
    ) -> Verdict<Told> {
        self.waits
            .within(what, async {
                loop {
                    let told = self.refresh(claim).await?;
                    if so(&told.standing) {
                        return Ok(told);
                    }
                    ensure!(
                        told.standing != Standing::Gone,
                        "a claim that is refreshed all the time is gone"
                    );
                    self.pause().await;
                }
            })
            .await?
    }

    /// Refreshes a waiting claim until it is held.
    pub(crate) async fn until_held(&self, claim: &Claim) -> Verdict<Told> {
        self.refresh_until(claim, NEXT_IS_HELD, |s| matches!(s, Standing::Held { .. })).await
    }

    /// Starts a `join` and does not wait for its answer.
    pub(crate) fn join_unheard(&self, claim: &Claim) {
        drop(self.engine.join(slice::from_ref(claim)).now_or_never());
    }
}

fn only<T>(mut answers: Batch<Result<T>>) -> Result<T> {
    debug_assert_eq!(answers.len(), 1);
    answers.pop().expect("an engine answers each item")
}
