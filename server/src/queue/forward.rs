//! Sends claims to the engine, and keeps the claim counts and metrics in step with its answers.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use leasehold::engine::{Left, Refusal};
use leasehold::remote::wire::Problem;
use leasehold::{
    Batch, Claim, ClaimRef, Error, ErrorKind, Leave, Manner, Moment, Name, Outcome, Refresh, Reply, Result,
    Standing,
};
use leasehold_core::kit::forward::Pass;

use crate::service::{ENGINE_TIMEOUT, Service, Verb, unanswered};
use crate::state::claims::Ending;

/// The engine's answers to one request, one for each claim.
pub(crate) struct Answers<T> {
    /// A time just before the request was sent. The TTLs in the answers last at least from then.
    pub(crate) sent: Moment,
    pub(crate) results: Batch<Result<T>>,
}

impl<T> Answers<T> {
    /// The answer to a request for one claim.
    pub(crate) fn only(mut self) -> Result<(Moment, T)> {
        let result = self.results.pop().unwrap_or_else(|| Err(unanswered("lock")));
        result.map(|answer| (self.sent, answer))
    }
}

impl Service {
    /// Waits until the engine has room for these claims, of which there is at least one.
    pub(crate) async fn await_room(&self, claims: &[Claim]) -> Result<Pass> {
        let limiter = self.limiter(&claims[0].name);
        self.in_time("join", limiter.join(&claims[0].name, claims.len())).await.map_err(|_| {
            claims.iter().for_each(|claim| self.metrics.overloaded(&claim.name));
            let message = "the engine did not answer in time, and this request was held back behind others; repeat the request";
            // An earlier request may have queued the same claim.
            Error::new(ErrorKind::Unavailable, "join", message).with_outcome(Outcome::Unknown)
        })
    }

    /// Queues or tries claims that [`Claims::admit`](crate::claims::Claims::admit) has counted.
    pub(crate) async fn join(
        &self,
        pass: Pass,
        principal: &Arc<str>,
        claims: &[Claim],
        is_try: bool,
    ) -> Answers<Standing> {
        let now = self.env.now();
        for claim in claims {
            self.claims.sending(principal, claim.id, claim.at_least, now + ENGINE_TIMEOUT + claim.ttl);
        }
        let send = || if is_try { self.engine.try_claim(claims) } else { self.engine.join(claims) };
        let answers = self.call(Verb::Join, claims.iter().map(|claim| &claim.name), send).await;
        pass.joined(&answers.results);
        for (claim, result) in claims.iter().zip(&answers.results) {
            if matches!(result, Ok(Standing::Queued { .. } | Standing::Refused(Refusal::Busy))) {
                self.limiter(&claim.name).found_taken(&claim.name);
            }
            self.count(principal, &claim.key(), result, (Verb::Join, answers.sent));
        }
        answers
    }

    /// Renews held or waiting claims.
    pub(crate) async fn refresh(&self, principal: &Arc<str>, asks: &[Refresh]) -> Answers<Standing> {
        asks.iter().for_each(|ask| self.limiter(&ask.claim.name).protect(ask.ttl));
        let names = asks.iter().map(|ask| &ask.claim.name);
        let answers = self.call(Verb::Refresh, names, || self.engine.refresh(asks)).await;
        for (ask, result) in asks.iter().zip(&answers.results) {
            self.count(principal, &ask.claim, result, (Verb::Refresh, answers.sent));
        }
        answers
    }

    /// Asks how a claim stands. A refresh never shortens a lease, so one for a millisecond changes nothing.
    pub(crate) async fn probe(&self, claim: &ClaimRef) -> Result<Standing, Problem> {
        let ask = Refresh { claim: claim.clone(), ttl: Duration::from_millis(1), raise: None };
        let send = || self.engine.refresh(slice::from_ref(&ask));
        let answers = self.call(Verb::Refresh, [&claim.name].into_iter(), send).await;
        // A failed read leaves the request that needed it without effect.
        Ok(answers.only().map_err(|error| error.with_outcome(Outcome::NotApplied))?.1)
    }

    /// Ends claims for their owners.
    pub(crate) async fn leave(&self, asks: &[Leave]) -> Answers<Left> {
        for ask in asks.iter().filter(|ask| ask.manner != Manner::Revoke) {
            self.claims.retire(ask.claim.id, self.env.now());
        }
        self.end(asks, true).await
    }

    pub(crate) async fn leave_one(&self, claim: ClaimRef, manner: Manner) -> Result<()> {
        self.leave(&[Leave { claim, manner }]).await.only().map(drop)
    }

    /// Ends a claim without a request of its owner, who has then lost it.
    pub(crate) async fn remove(&self, claim: ClaimRef, manner: Manner) -> Result<()> {
        self.end(&[Leave { claim, manner }], false).await.only().map(drop)
    }

    async fn end(&self, asks: &[Leave], by_owner: bool) -> Answers<Left> {
        let names = asks.iter().map(|ask| &ask.claim.name);
        let answers = self.call(Verb::Leave, names, || self.engine.leave_checked(asks)).await;
        let now = self.env.now();
        for (Leave { claim, manner }, result) in asks.iter().zip(&answers.results) {
            let ending = match manner {
                Manner::Release => Ending::Released,
                Manner::Evict => Ending::Removed,
                // It stays in the queue, and its owner's next request finds it gone.
                Manner::Revoke => continue,
            };
            if result.is_ok()
                && let Some(held) = self.claims.end(claim.id, ending, now)
            {
                self.metrics.hold_ended(&claim.name, held, by_owner);
            }
        }
        answers
    }

    async fn call<'a, T: Clone>(
        &self,
        verb: Verb,
        names: impl ExactSizeIterator<Item = &'a Name> + Clone,
        send: impl FnOnce() -> Reply<T>,
    ) -> Answers<T> {
        let (sent, count) = (self.env.now(), names.len());
        let Some(first) = names.clone().next() else { return Answers { sent, results: Batch::new() } };
        let _counted = (verb != Verb::Join).then(|| self.limiter(first).count(count));
        let mut results = self.in_time(verb.as_str(), send()).await.unwrap_or_default();
        results.resize_with(count, || Err(unanswered(verb.as_str())));
        for (name, result) in names.zip(&mut results) {
            if let Err(error) = result {
                *error = self.record_failure(Some(name), verb, sent, error.clone());
            }
        }
        let error = results.iter().find_map(|result| result.as_ref().err()).map(Error::kind);
        self.metrics.engine_request(
            first,
            verb.as_str(),
            self.env.now().since(sent),
            error,
            self.limiter(first),
        );
        Answers { sent, results }
    }

    fn count(
        &self,
        principal: &Arc<str>,
        claim: &ClaimRef,
        result: &Result<Standing>,
        (verb, sent): (Verb, Moment),
    ) {
        let now = self.env.now();
        // An engine can tell that a claim is gone without asking its server.
        if matches!(
            result,
            Ok(Standing::Held { .. } | Standing::Queued { .. } | Standing::Refused(Refusal::Busy))
        ) {
            self.record_answer(Some(&claim.name), verb, sent);
        }
        match result {
            Ok(Standing::Held { token, ttl }) => {
                self.claims.confirm(principal, claim.id, Some(*token), now, *ttl)
            }
            Ok(Standing::Queued { ttl, .. }) => self.claims.confirm(principal, claim.id, None, now, *ttl),
            Ok(ended @ (Standing::Refused(_) | Standing::Gone)) => {
                let ending =
                    if *ended == Standing::Refused(Refusal::Busy) { Ending::Refused } else { Ending::Gone };
                if let Some(held) = self.claims.end(claim.id, ending, now) {
                    self.metrics.hold_ended(&claim.name, held, false);
                }
            }
            Err(_) => {}
        }
    }

    /// Must precede each answer that gives a claim a deadline. `first` is the lease's length if it is a short first lease.
    /// Returns `false` if the claim is being ended, and the answer must say so.
    pub(crate) fn promise(&self, claim: &ClaimRef, home: &str, first: Option<Duration>) -> bool {
        home.is_empty() || self.claims.promise(claim, first.map(|first| self.env.now() + first))
    }
}
