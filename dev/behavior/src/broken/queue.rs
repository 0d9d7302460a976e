//! Faults of the queue: wrong positions, wrong replies and wrong hints.

use futures_util::{StreamExt, stream};
use leasehold::{Error, ErrorKind, Page, Query, Result, Token};
use leasehold_core::claim::{Claim, ClaimId, ClaimRef, Leave, Manner, Refresh};
use leasehold_core::engine::{Batch, Hint, Hints, Left, Standing};

use super::{Fault, Inner, Memo, only};

fn release(claim: ClaimRef) -> Leave {
    Leave { claim, manner: Manner::Release }
}

/// Whether the request must be retried. A claim that a fault moves must not disappear just because one request was lost.
fn unanswered<T>(answer: Result<T>) -> Result<bool> {
    match answer {
        Err(error) if error.kind() == ErrorKind::Unavailable => Ok(true),
        answer => answer.map(|_| false),
    }
}

/// A repeated `join` queues the claim a second time.
#[derive(Debug, Default)]
pub(crate) struct JoinQueuesTwice(Memo<()>);

impl Fault for JoinQueuesTwice {
    async fn join(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        if self.0.put(claim.id, ()).is_some() {
            to.join(Claim { id: ClaimId(!claim.id.0), ..claim.clone() }).await?;
        }
        to.join(claim).await
    }
}

/// A `join` that is repeated goes to the end of the queue.
#[derive(Debug, Default)]
pub(crate) struct JoinLosesPlace(Memo<()>);

impl Fault for JoinLosesPlace {
    async fn join(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        if self.0.put(claim.id, ()).is_some() {
            to.leave(release(claim.key())).await?;
        }
        to.join(claim).await
    }
}

/// A `refresh` moves the claim to the end of the queue.
#[derive(Debug, Default)]
pub(crate) struct RefreshLosesPlace(Memo<Claim>);

impl Fault for RefreshLosesPlace {
    async fn join(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        self.0.put(claim.id, claim.clone());
        to.join(claim).await
    }

    async fn refresh(&self, to: &Inner, ask: Refresh) -> Result<Standing> {
        let standing = to.refresh(ask.clone()).await?;
        match (standing, self.0.get(ask.claim.id)) {
            (Standing::Queued { .. }, Some(claim)) => {
                to.leave(release(ask.claim)).await?;
                to.join(claim).await
            }
            (standing, _) => Ok(standing),
        }
    }
}

/// A `refresh` of a dead claim queues it again.
#[derive(Debug, Default)]
pub(crate) struct RevivesTheDead(Memo<Claim>);

impl Fault for RevivesTheDead {
    async fn join(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        self.0.put(claim.id, claim.clone());
        to.join(claim).await
    }

    async fn refresh(&self, to: &Inner, ask: Refresh) -> Result<Standing> {
        match (to.refresh(ask.clone()).await?, self.0.get(ask.claim.id)) {
            (Standing::Gone, Some(claim)) => {
                to.leave(Leave { claim: ask.claim, manner: Manner::Evict }).await?;
                to.join(claim).await
            }
            (standing, _) => Ok(standing),
        }
    }
}

/// If one claim of a batch is refused or gone, every claim of the batch gets that reply.
#[derive(Debug, Default)]
pub(crate) struct OneFailsAll;

impl Fault for OneFailsAll {
    fn answers(&self, answers: &mut Batch<Result<Standing>>) {
        let bad = |a: &Result<Standing>| matches!(a, Ok(Standing::Gone | Standing::Refused(_)));
        if let Some(bad) = answers.iter().find(|a| bad(a)).cloned() {
            answers.fill(bad);
        }
    }
}

/// Answers come in the wrong order.
#[derive(Debug, Default)]
pub(crate) struct AnswersReversed;

impl Fault for AnswersReversed {
    fn answers(&self, answers: &mut Batch<Result<Standing>>) {
        answers.reverse();
    }
}

/// The items of a batch take effect in the wrong order.
#[derive(Debug, Default)]
pub(crate) struct BatchReversed;

impl Fault for BatchReversed {
    fn order(&self, items: usize) -> Vec<usize> {
        (0..items).rev().collect()
    }
}

/// Ignores `leave`, either from holders or from waiters.
#[derive(Debug)]
pub(crate) struct LeaveUnheard {
    pub(crate) while_held: bool,
}

impl Fault for LeaveUnheard {
    async fn leave(&self, to: &Inner, ask: Leave) -> Result<()> {
        let page = to.inspect(Query::exactly(&ask.claim.name)).await?;
        let found = page.queues.iter().flat_map(|q| &q.claims).find(|c| c.id == ask.claim.id);
        match found {
            Some(claim) if claim.token.is_some() == self.while_held => Ok(()),
            _ => to.leave(ask).await,
        }
    }
}

/// A `leave` for a claim that is not in the queue is an error.
#[derive(Debug, Default)]
pub(crate) struct LeaveMustBeThere;

impl Fault for LeaveMustBeThere {
    async fn leave(&self, to: &Inner, ask: Leave) -> Result<()> {
        let page = to.inspect(Query::exactly(&ask.claim.name)).await?;
        if page.queues.iter().flat_map(|q| &q.claims).any(|c| c.id == ask.claim.id) {
            return to.leave(ask).await;
        }
        Err(Error::new(ErrorKind::Unexpected, "leave", "that claim is not there"))
    }
}

/// Sends each `leave` twice, and reports what the second one found.
#[derive(Debug, Default)]
pub(crate) struct TrustsResentLeave;

impl Fault for TrustsResentLeave {
    async fn leave_and_report(&self, to: &Inner, ask: Leave) -> Result<Left> {
        to.leave(ask.clone()).await?;
        only(to.0.leave(&[ask]).await)
    }
}

/// Never finds a claim missing.
#[derive(Debug, Default)]
pub(crate) struct HidesMissing;

impl Fault for HidesMissing {}

/// A waiter learns of its grant only through a hint; `refresh` keeps reporting that it waits.
#[derive(Debug, Default)]
pub(crate) struct OnlyHintsTell(Memo<Standing>);

impl Fault for OnlyHintsTell {
    async fn join(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        let id = claim.id;
        let standing = to.join(claim).await?;
        if matches!(standing, Standing::Queued { .. }) {
            self.0.put(id, standing.clone());
        }
        Ok(standing)
    }

    async fn refresh(&self, to: &Inner, ask: Refresh) -> Result<Standing> {
        let id = ask.claim.id;
        let standing = to.refresh(ask).await?;
        match self.0.get(id) {
            Some(queued) if matches!(standing, Standing::Held { .. }) => Ok(queued),
            _ => Ok(standing),
        }
    }
}

/// Sends hints for a handoff that has not happened.
#[derive(Debug, Default)]
pub(crate) struct HintsTooEarly;

impl Fault for HintsTooEarly {
    fn watch(&self, to: &Inner, claim: &ClaimRef) -> Hints {
        let early = Token::new(1).expect("1 is a token");
        Box::pin(stream::iter([Hint::Held(early)]).chain(to.0.watch(claim)))
    }
}

/// Hints with another token than the claim's.
#[derive(Debug, Default)]
pub(crate) struct HintsWrongToken;

impl Fault for HintsWrongToken {
    fn watch(&self, to: &Inner, claim: &ClaimRef) -> Hints {
        Box::pin(to.0.watch(claim).map(|hint| match hint {
            Hint::Held(token) => Hint::Held(Token::new(token.get() - 1).expect("the one before is a token")),
            // If the engine sends only `Look` hints, break it by turning them into premature grants.
            Hint::Look => Hint::Held(Token::new(1).expect("1 is a token")),
        }))
    }
}

/// No hints at all.
#[derive(Debug, Default)]
pub(crate) struct NoHints;

impl Fault for NoHints {
    fn watch(&self, _to: &Inner, _claim: &ClaimRef) -> Hints {
        Box::pin(stream::pending())
    }
}

/// A `join` removes the holder, and gets the lock with a higher token.
#[cfg(feature = "server")]
#[derive(Debug, Default)]
pub(crate) struct OustsHolder;

#[cfg(feature = "server")]
impl Fault for OustsHolder {
    async fn join(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        let page = to.inspect(Query::exactly(&claim.name)).await?;
        for other in page.queues.iter().flat_map(|queue| &queue.claims).filter(|other| other.id != claim.id) {
            to.leave(release(ClaimRef { name: claim.name.clone(), id: other.id })).await?;
        }
        to.join(claim).await
    }
}

/// Grants a lock again to a client that already holds it, like a native lock that is re-entrant for its session.
#[derive(Debug, Default)]
pub(crate) struct ReentrantForSession(Memo<()>);

impl Fault for ReentrantForSession {
    async fn join(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        let page = to.inspect(Query::exactly(&claim.name)).await?;
        let holder = page.queues.iter().flat_map(|q| &q.claims).find(|c| c.token.is_some());
        match holder.map(|h| (self.0.get(h.id), h.token)) {
            Some((Some(()), Some(token))) => Ok(Standing::Held { token, ttl: claim.ttl }),
            _ => {
                self.0.put(claim.id, ());
                to.join(claim).await
            }
        }
    }
}

/// A new claim goes ahead of all other waiters.
#[derive(Debug, Default)]
pub(crate) struct LastComesFirst {
    waiting: Memo<(Claim, usize)>,
    /// A claim that is being moved is briefly absent from the queue. This mutex keeps it from being refreshed then and
    /// getting `Gone`.
    moving: tokio::sync::Mutex<()>,
}

impl Fault for LastComesFirst {
    async fn join(&self, to: &Inner, claim: Claim) -> Result<Standing> {
        let _moving = self.moving.lock().await;
        let waiting = self.waiting.all();
        let standing = to.join(claim.clone()).await?;
        if matches!(standing, Standing::Queued { .. }) {
            self.waiting.put(claim.id, (claim.clone(), waiting.len()));
            let mut behind: Vec<_> = waiting.into_iter().filter(|(c, _)| c.name == claim.name).collect();
            behind.sort_by_key(|(_, at)| std::cmp::Reverse(*at));
            for (other, _) in behind {
                while unanswered(to.leave(release(other.key())).await)? {}
                while unanswered(to.join(other.clone()).await)? {}
            }
        }
        Ok(standing)
    }

    async fn refresh(&self, to: &Inner, ask: Refresh) -> Result<Standing> {
        let _moving = self.moving.lock().await;
        to.refresh(ask).await
    }

    async fn leave(&self, to: &Inner, ask: Leave) -> Result<()> {
        self.waiting.take(ask.claim.id);
        to.leave(ask).await
    }
}

/// Every listing returns its first page, whichever page was requested.
#[derive(Debug, Default)]
pub(crate) struct FirstPageForEver;

impl Fault for FirstPageForEver {
    async fn inspect(&self, to: &Inner, query: Query) -> Result<Page> {
        to.inspect(Query { after: None, ..query }).await
    }
}

/// A listing ignores the prefix.
#[derive(Debug, Default)]
pub(crate) struct PrefixUnheard;

impl Fault for PrefixUnheard {
    async fn inspect(&self, to: &Inner, query: Query) -> Result<Page> {
        let prefix = query.prefix.trim_end_matches("page/").to_owned();
        to.inspect(Query { prefix, ..query }).await
    }
}
