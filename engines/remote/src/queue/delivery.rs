//! Sends one batch. The claims that a replica fails to serve are retried at the next address.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Error, Moment, Outcome, Result};
use tokio::sync::Notify;

use super::request::{ClaimResult, Request};
use crate::connection::call::Call;
use crate::connection::replica::Replica;
use crate::error::{self, Fault};
use crate::wire::{self, Code, State};

/// Once one claim of a batch has been served, the batch waits at most this long for the others. A batch of renewals also waits no
/// longer than its shortest TTL divided by [`TTL_DIVISOR`].
const LINGER_MAX: Duration = Duration::from_secs(1);
const TTL_DIVISOR: u32 = 8;

struct Delivery<'a> {
    replica: &'a Replica,
    batch: &'a [&'a Request],
    claims: Mutex<Vec<Progress>>,
    /// Signals that a claim has been served.
    served: Notify,
}

/// The results that the replicas have returned for one claim so far.
#[derive(Default)]
struct Progress {
    /// The final result: a state, or an error that no other replica can change.
    answer: Option<Result<State>>,
    /// The error of a replica that failed to serve the claim, where another replica may still succeed.
    failure: Option<Error>,
    /// Whether any failed request for the claim may have taken effect.
    may_be_applied: bool,
    /// For a `leave`: whether every reply so far says that the claim was already missing. `None` before the first reply.
    was_missing: Option<bool>,
    /// The HTTP calls that have included the claim.
    calls: Vec<Arc<Call>>,
}

/// Returns an answer for each request of the batch. Sets `resent` if a copy of one of them may still arrive.
pub(crate) async fn deliver(
    replica: &Replica,
    batch: &[&Request],
    until: Moment,
    resent: &AtomicBool,
) -> Vec<ClaimResult> {
    let claims = Mutex::new(batch.iter().map(|_| Progress::default()).collect());
    let delivery = Delivery { replica, batch, claims, served: Notify::new() };
    let operation = batch[0].operation();
    let ttl = batch.iter().filter_map(|request| request.renewal_ttl()).min();
    let starting_at = |first| replica.fail_over(operation, first, until, |address| delivery.send_to(address));
    let all_answered = async {
        match ttl {
            Some(ttl) => replica.hedged(ttl, starting_at).await,
            None => starting_at(replica.preferred()).await,
        }
    };
    let linger_ended = async {
        delivery.served.notified().await;
        let (clock, linger) =
            (&replica.env().clock, ttl.map_or(LINGER_MAX, |ttl| LINGER_MAX.min(ttl / TTL_DIVISOR)));
        clock.sleep_until(clock.now() + linger).await;
        Err(error::timed_out(operation, linger))
    };
    let overall = tokio::select! {
        biased;
        result = all_answered => result,
        result = linger_ended => result,
    };
    let claims = std::mem::take(&mut *delivery.claims.lock().unpoisoned());
    resent.fetch_or(claims.iter().any(Progress::is_in_doubt), Relaxed);
    claims.into_iter().map(|claim| claim.into_result(operation, &overall)).collect()
}

impl Delivery<'_> {
    /// Sends the claims that have no final result yet to one address. Succeeds if every claim has a final result afterwards.
    async fn send_to(&self, address: usize) -> Result<(), Fault> {
        let Some((indices, call)) = self.next_call() else { return Ok(()) };
        let wire::Results { results } = self.replica.request_at(address, &call).await?;
        if results.len() != indices.len() {
            call.attempts.start();
            return Err(Fault::Unserved(error::malformed(call.operation, "the wrong number of results")));
        }
        let mut claims = self.claims.lock().unpoisoned();
        for (position, (index, state)) in indices.into_iter().zip(results).enumerate() {
            let claim = &mut claims[index];
            let problem = match state {
                State::Error { error } if error.code != Code::Busy => error,
                state => {
                    *claim.was_missing.get_or_insert(true) &=
                        call.missing.get().is_some_and(|all| all.contains(&position));
                    claim.answer.get_or_insert(Ok(state));
                    self.served.notify_one();
                    continue;
                }
            };
            // If only one replica (the claim's *home*) can serve the claim, an error from that replica is final. `Forbidden` is
            // the exception: it may come from any replica, because each checks the caller's rights before it checks whether it is
            // the claim's home.
            let is_from_home = !self.replica.home.is_empty() && problem.code != Code::Forbidden;
            let fault = Fault::of(call.operation, problem);
            let is_final = is_from_home || matches!(fault, Fault::Refused(_));
            claim.record(self.replica.locate(fault.into_error(), address), is_final);
        }
        let mut open = claims.iter().filter(|claim| claim.answer.is_none());
        open.find_map(|claim| claim.failure.clone()).map_or(Ok(()), |error| Err(Fault::Unserved(error)))
    }

    /// Builds a call for the claims that have no final result yet. Also returns their positions in the batch.
    fn next_call(&self) -> Option<(Vec<usize>, Arc<Call>)> {
        let mut claims = self.claims.lock().unpoisoned();
        let indices: Vec<usize> = (0..claims.len()).filter(|&index| claims[index].answer.is_none()).collect();
        if indices.is_empty() {
            return None;
        }
        let requests: Vec<&Request> = indices.iter().map(|&index| self.batch[index]).collect();
        let call = Arc::new(Request::call(&requests));
        indices.iter().for_each(|&index| claims[index].calls.push(Arc::clone(&call)));
        Some((indices, call))
    }
}

impl Progress {
    fn record(&mut self, error: Error, is_final: bool) {
        self.may_be_applied |= error.outcome() != Outcome::NotApplied;
        if is_final {
            self.answer.get_or_insert(Err(error));
        } else if self.failure.is_none() || error.is_transient() {
            // A transient error replaces an earlier one, because a retry can succeed as long as one replica's failure is
            // temporary.
            self.failure = Some(error);
        }
    }

    /// Whether a copy of the request has failed or is unanswered, and may take effect.
    fn is_in_doubt(&self) -> bool {
        self.may_be_applied || self.calls.iter().any(|call| !call.attempts.are_settled())
    }

    /// The claim's result. If no replica has replied about this claim, the error comes from `overall`, the result of the whole
    /// delivery.
    fn into_result(self, operation: &'static str, overall: &Result<()>) -> Result<State> {
        let is_only_copy = !self.is_in_doubt();
        let with_outcome = |error: Error| {
            let error = self.calls.iter().fold(error, |error, call| call.attempts.with_outcome(error));
            if self.may_be_applied && error.outcome() == Outcome::NotApplied {
                return error.with_outcome(Outcome::Unknown);
            }
            error
        };
        let error = match self.answer {
            // `Busy` is reported only if no other copy of the try can still be applied. Otherwise this returns an error, because
            // the client withdraws the claim after an error, but not after `Busy`.
            Some(Ok(busy @ State::Error { .. })) => {
                return if is_only_copy { Ok(busy) } else { Err(with_outcome(error::try_in_doubt())) };
            }
            Some(Ok(State::Gone)) if self.was_missing == Some(true) && is_only_copy => {
                return Ok(State::Error { error: wire::Problem::new(Code::Gone, "the claim was missing") });
            }
            Some(Ok(state)) => return Ok(state),
            Some(Err(error)) => Some(error),
            None => self.failure.or_else(|| overall.clone().err()),
        };
        Err(with_outcome(error.unwrap_or_else(|| error::malformed(operation, "no result for a claim"))))
    }
}
