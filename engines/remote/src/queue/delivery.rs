//! Sends one batch. The claims that a replica fails to serve go on to the next address.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::{Error, Moment, Outcome, Result};
use tokio::sync::Notify;

use super::request::{Answered, Request};
use crate::connection::call::Call;
use crate::connection::replica::Replica;
use crate::error::Fault;
use crate::sync::lock;
use crate::wire::{Code, State};
use crate::{error, wire};

/// How long the claims that have been served wait for the others of their batch. A renewal waits for a part of its TTL at most.
const REST_MAX: Duration = Duration::from_secs(1);
const REST_PART: u32 = 8;

struct Delivery<'a> {
    replica: &'a Replica,
    batch: &'a [&'a Request],
    slots: Mutex<Vec<Slot>>,
    /// Signals that a claim has been served.
    served: Notify,
}

/// What the replicas have said about one claim.
#[derive(Default)]
struct Slot {
    /// A state, or an error that no other replica can change.
    answer: Option<Result<State>>,
    /// Why a replica has failed to serve it.
    failure: Option<Error>,
    /// Whether such a failure may have taken effect.
    may_be_applied: bool,
    /// Whether every answer to a leave says that the claim was missing; `None` before the first.
    was_missing: Option<bool>,
    /// The calls that have carried it.
    calls: Vec<Arc<Call>>,
}

/// Returns an answer for each request of the batch.
pub(crate) async fn deliver(replica: &Replica, batch: &[&Request], until: Moment) -> Vec<Answered> {
    let slots = Mutex::new(batch.iter().map(|_| Slot::default()).collect());
    let delivery = Delivery { replica, batch, slots, served: Notify::new() };
    let operation = batch[0].operation();
    let ttl = batch.iter().filter_map(|request| request.renewal_ttl()).min();
    let starting_at = |first| replica.fail_over(operation, first, until, |address| delivery.ask(address));
    let all_answered = async {
        match ttl {
            Some(ttl) => replica.hedged(ttl, starting_at).await,
            None => starting_at(replica.preferred()).await,
        }
    };
    let rest_is_late = async {
        delivery.served.notified().await;
        let (clock, rest) = (&replica.env().clock, ttl.map_or(REST_MAX, |ttl| REST_MAX.min(ttl / REST_PART)));
        clock.sleep_until(clock.now() + rest).await;
        Err(error::timed_out(operation, rest))
    };
    let whole = tokio::select! {
        biased;
        result = all_answered => result,
        result = rest_is_late => result,
    };
    let slots = std::mem::take(&mut *lock(&delivery.slots));
    slots.into_iter().map(|slot| slot.into_result(operation, &whole)).collect()
}

impl Delivery<'_> {
    /// Sends the claims without an answer to one address. It succeeds if none is left.
    async fn ask(&self, address: usize) -> Result<(), Fault> {
        let Some((indices, call)) = self.next_call() else { return Ok(()) };
        let wire::Results { results } = self.replica.request_at(address, &call).await?;
        if results.len() != indices.len() {
            call.attempts.start();
            return Err(Fault::Unserved(error::malformed(call.operation, "the wrong number of results")));
        }
        let mut slots = lock(&self.slots);
        for (position, (index, state)) in indices.into_iter().zip(results).enumerate() {
            let slot = &mut slots[index];
            let problem = match state {
                State::Error { error } if error.code != Code::Busy => error,
                state => {
                    *slot.was_missing.get_or_insert(true) &=
                        call.missing.get().is_some_and(|all| all.contains(&position));
                    slot.answer.get_or_insert(Ok(state));
                    self.served.notify_one();
                    continue;
                }
            };
            // An error from a claim's home replica is final, because no other replica can serve that claim. `Forbidden` may come
            // from any replica, because each checks the caller's rights before it checks whether it is the claim's home.
            let is_from_home = !self.replica.home.is_empty() && problem.code != Code::Forbidden;
            let fault = Fault::of(call.operation, problem);
            let is_final = is_from_home || matches!(fault, Fault::Refused(_));
            slot.record(self.replica.locate(fault.into_error(), address), is_final);
        }
        let mut open = slots.iter().filter(|slot| slot.answer.is_none());
        open.find_map(|slot| slot.failure.clone()).map_or(Ok(()), |error| Err(Fault::Unserved(error)))
    }

    /// A call for the claims without an answer, and their positions in the batch.
    fn next_call(&self) -> Option<(Vec<usize>, Arc<Call>)> {
        let mut slots = lock(&self.slots);
        let indices: Vec<usize> = (0..slots.len()).filter(|&index| slots[index].answer.is_none()).collect();
        if indices.is_empty() {
            return None;
        }
        let requests: Vec<&Request> = indices.iter().map(|&index| self.batch[index]).collect();
        let call = Arc::new(Request::call(&requests));
        indices.iter().for_each(|&index| slots[index].calls.push(Arc::clone(&call)));
        Some((indices, call))
    }
}

impl Slot {
    fn record(&mut self, error: Error, is_final: bool) {
        self.may_be_applied |= error.outcome() != Outcome::NotApplied;
        if is_final {
            self.answer.get_or_insert(Err(error));
        } else if self.failure.is_none() || error.is_transient() {
            // If one replica says that a retry may succeed, then it may.
            self.failure = Some(error);
        }
    }

    /// `whole` has the error for a claim that no replica has said anything about.
    fn into_result(self, operation: &'static str, whole: &Result<()>) -> Result<State> {
        let with_outcome = |error: Error| {
            let error = self.calls.iter().fold(error, |error, call| call.attempts.with_outcome(error));
            if self.may_be_applied && error.outcome() == Outcome::NotApplied {
                return error.with_outcome(Outcome::Unknown);
            }
            error
        };
        let is_only_copy = || with_outcome(error::try_in_doubt()).outcome() == Outcome::NotApplied;
        let error = match self.answer {
            // Another copy of a refused try may still be applied, and a client withdraws the claim only after an error.
            Some(Ok(busy @ State::Error { .. })) => {
                return if is_only_copy() { Ok(busy) } else { Err(with_outcome(error::try_in_doubt())) };
            }
            Some(Ok(State::Gone)) if self.was_missing == Some(true) && is_only_copy() => {
                return Ok(State::Error { error: wire::Problem::new(Code::Gone, "the claim was missing") });
            }
            Some(Ok(state)) => return Ok(state),
            Some(Err(error)) => Some(error),
            None => self.failure.or_else(|| whole.clone().err()),
        };
        Err(with_outcome(error.unwrap_or_else(|| error::malformed(operation, "no result for a claim"))))
    }
}
