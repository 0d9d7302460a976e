//! Sends claims to the engine, and keeps the claim counts and metrics in step with its answers.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use leasehold::remote::wire::Problem;
use leasehold::{ClaimRef, Error, ErrorKind, Manner, Moment, Name, Outcome, Reach, Result, Token};
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::engine::{Left, Refusal};
use leasehold_core::kit::forward::Pass;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Batch, Claim, Leave, Refresh, Reply, Standing};

use super::key::OwnClaim;
use crate::service::{ENGINE_TIMEOUT, Service, Verb, unanswered};
use crate::state::claims::Ending;

/// A refresh for this long changes nothing, because a refresh never shortens a lease.
const PROBE_TTL: Duration = Duration::from_millis(1);

/// The engine's replies to one request, one for each claim.
pub(crate) struct Replies<T> {
    /// A time just before the request was sent. The TTLs in the replies can safely be counted from this time.
    pub(crate) sent: Moment,
    pub(crate) results: Batch<Result<T>>,
    /// See [`Reply::was_resent`].
    pub(crate) resent: bool,
}

impl<T> Replies<T> {
    /// Returns the time of sending and the only reply, for a request that had one claim.
    pub(crate) fn only(mut self) -> Result<(Moment, T)> {
        let result = self.results.pop().unwrap_or_else(|| Err(unanswered("lock")));
        result.map(|answer| (self.sent, answer))
    }
}

impl Service {
    /// Waits until the limit on requests in flight allows a `join` of these claims. It uses the limiter of the first claim's
    /// engine. `claims` must not be empty.
    pub(crate) async fn await_limiter(&self, claims: &[Claim]) -> Result<Pass> {
        let limiter = self.limiter(&claims[0].name);
        self.in_time("join", limiter.join(&claims[0].name, claims.len())).await.map_err(|_| {
            claims.iter().for_each(|claim| self.metrics.overloaded(&claim.name));
            let message = "the engine did not answer in time, and this request was held back behind others; repeat the request";
            // The outcome is unknown although nothing was sent, because an earlier request may have queued the same claim.
            Error::new(ErrorKind::Unavailable, "join", message).with_outcome(Outcome::Unknown)
        })
    }

    /// Sends a `join`, or a try if `is_try` is set, for claims that [`Claims::admit`](crate::state::claims::Claims::admit) has
    /// accepted.
    pub(crate) async fn join(
        &self,
        pass: Pass,
        principal: &Arc<str>,
        claims: &[Claim],
        is_try: bool,
    ) -> Replies<Standing> {
        let now = self.env.now();
        for claim in claims {
            self.claims.sending(principal, claim.id, claim.at_least, now + ENGINE_TIMEOUT + WAITING_TTL_MAX);
        }
        let send = || if is_try { self.engine.try_claim(claims) } else { self.engine.join(claims) };
        let replies = self.call(Verb::Join, claims.iter().map(|claim| &claim.name), send).await;
        pass.joined(&replies.results);
        for (claim, result) in claims.iter().zip(&replies.results) {
            if matches!(result, Ok(Standing::Queued { .. } | Standing::Refused(Refusal::Busy))) {
                self.limiter(&claim.name).found_taken(&claim.name);
            }
            self.track(principal, &claim.key(), result, (Verb::Join, replies.sent));
        }
        replies
    }

    /// Renews held or waiting claims.
    pub(crate) async fn refresh(&self, principal: &Arc<str>, items: &[Refresh]) -> Replies<Standing> {
        items.iter().for_each(|item| self.limiter(&item.claim.name).protect(item.ttl));
        let names = items.iter().map(|item| &item.claim.name);
        let replies = self.call(Verb::Refresh, names, || self.engine.refresh(items)).await;
        for (item, result) in items.iter().zip(&replies.results) {
            self.track(principal, &item.claim, result, (Verb::Refresh, replies.sent));
        }
        replies
    }

    /// Asks the engine for a claim's [`Standing`], without changing the claim.
    pub(crate) async fn probe(&self, claim: &ClaimRef) -> Result<Standing, Problem> {
        let item = Refresh { claim: claim.clone(), ttl: PROBE_TTL, raise: None };
        let send = || self.engine.refresh(slice::from_ref(&item));
        let replies = self.call(Verb::Refresh, [&claim.name].into_iter(), send).await;
        // If the probe fails, the request that needed it has had no effect.
        Ok(replies.only().map_err(|error| error.with_outcome(Outcome::NotApplied))?.1)
    }

    /// Shows the service's SQLite file the tokens of holds that it has reported as gone. If one is older than the file, the
    /// engine starts its pause. The token travels as the proposal of a refresh, which changes no claim that is gone.
    pub(crate) async fn report_gone(&self, holds: &[(&OwnClaim<'_>, u64)]) {
        // A caller that joins again at this moment could get its proposal accepted, so none may be ahead of the clock.
        let wall = self.env.clock.wall_micros();
        let items =
            holds.iter().filter(|(own, token)| own.target.info().reach == Reach::Host && *token <= wall);
        let items = items.filter_map(|(own, token)| {
            Some(Refresh { claim: own.claim.clone(), ttl: PROBE_TTL, raise: Some(Token::new(*token)?) })
        });
        let items: Vec<_> = items.collect();
        self.call(Verb::Refresh, items.iter().map(|item| &item.claim.name), || self.engine.refresh(&items))
            .await;
    }

    /// Ends claims at their owners' request.
    pub(crate) async fn leave(&self, items: &[Leave]) -> Replies<Left> {
        for item in items.iter().filter(|item| item.manner != Manner::Revoke) {
            self.claims.mark_released(item.claim.id, self.env.now());
        }
        self.end(items, true).await
    }

    pub(crate) async fn leave_one(&self, claim: ClaimRef, manner: Manner) -> Result<()> {
        self.leave(&[Leave { claim, manner }]).await.only().map(drop)
    }

    /// Ends a claim although its owner did not ask for that. The metrics count such a hold as lost.
    pub(crate) async fn remove(&self, claim: ClaimRef, manner: Manner) -> Result<()> {
        self.end(&[Leave { claim, manner }], false).await.only().map(drop)
    }

    pub(super) async fn end(&self, items: &[Leave], by_owner: bool) -> Replies<Left> {
        let names = items.iter().map(|item| &item.claim.name);
        let replies = self.call(Verb::Leave, names, || self.engine.leave(items)).await;
        let now = self.env.now();
        for (Leave { claim, manner }, result) in items.iter().zip(&replies.results) {
            let ending = match manner {
                Manner::Release => Ending::Released,
                Manner::Evict => Ending::Removed,
                // A revoked claim stays in the queue. Its end is recorded when its owner's next request finds it gone.
                Manner::Revoke => continue,
            };
            if result.is_ok()
                && let Some(held) = self.claims.end(claim.id, ending, now)
            {
                self.metrics.hold_ended(&claim.name, held, by_owner);
            }
        }
        replies
    }

    /// Sends one request to the engine with a timeout, and records its failures and its duration. Returns one result for each
    /// name.
    async fn call<'a, T: Clone>(
        &self,
        verb: Verb,
        names: impl ExactSizeIterator<Item = &'a Name> + Clone,
        send: impl FnOnce() -> Reply<T>,
    ) -> Replies<T> {
        let (sent, count) = (self.env.now(), names.len());
        let Some(first) = names.clone().next() else {
            return Replies { sent, results: Batch::new(), resent: false };
        };
        let _counted = (verb != Verb::Join).then(|| self.limiter(first).count(count));
        let mut reply = send();
        let mut results = self.in_time(verb.as_str(), &mut reply).await.unwrap_or_default();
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
        Replies { sent, results, resent: reply.was_resent() }
    }

    /// Updates the table of claims and the outage state from the engine's reply for one claim.
    fn track(
        &self,
        principal: &Arc<str>,
        claim: &ClaimRef,
        result: &Result<Standing>,
        (verb, sent): (Verb, Moment),
    ) {
        let now = self.env.now();
        // Only these replies show that the server is reachable. An engine can report a claim as gone without asking its server.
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
            Ok(Standing::Queued { ttl, .. }) => {
                if verb == Verb::Refresh {
                    self.awaited.lock().unpoisoned().insert(claim.name.clone());
                }
                self.claims.confirm(principal, claim.id, None, now, *ttl);
            }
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

    /// Records that a client is about to be given a deadline for this claim. Call it before sending any such response. This
    /// replica removes a bound claim (one that only this replica serves) if no client confirms it in time, and must not do so
    /// before that deadline.
    ///
    /// `home` is the replica that the claim is bound to. If it is empty, nothing needs recording. `first` is the length of the
    /// lease if the client asked for a short first lease.
    ///
    /// Returns `false` if the claim is already being removed. The response must then report the claim as gone.
    pub(crate) fn promise(&self, claim: &ClaimRef, home: &str, first: Option<Duration>) -> bool {
        home.is_empty() || self.claims.promise(claim, first.map(|first| self.env.now() + first))
    }
}
