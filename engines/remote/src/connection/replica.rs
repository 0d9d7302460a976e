//! Finds the address that serves a request.

use std::mem::replace;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use leasehold_core::kit::dns;
use leasehold_core::kit::failover::first_ready;
use leasehold_core::kit::hedge::Hedge;
use leasehold_core::kit::http::{Pool, Response};
use leasehold_core::{Env, Error, Moment, Outcome, Result};
use serde::de::DeserializeOwned;
use tokio::sync::{Mutex, Semaphore, watch};

use super::call::Call;
use super::transport::Transport;
use crate::error::{self, Fault};
use crate::wire::{self, Code, Problem, State};

/// How many connections a request tries, over all addresses, to reach its claim's *home* through a load balancer. The home is the
/// only replica of the service that can serve the claim.
const HOME_TRIES: usize = 8;
/// The maximum number of `join` batches in flight to one replica, and likewise of `leave` batches. They are limited because each
/// needs a connection.
const IN_FLIGHT_MAX: usize = 64;

/// The body of a successful response.
pub(crate) trait ResponseBody: DeserializeOwned {
    /// The errors of individual claims in the body.
    fn problems(&self) -> impl Iterator<Item = &Problem> {
        std::iter::empty()
    }
}

impl ResponseBody for () {}
impl ResponseBody for serde_json::Value {}
impl ResponseBody for wire::Description {}
impl ResponseBody for wire::Hint {}
impl ResponseBody for wire::Info {}
impl ResponseBody for wire::JobRecord {}
impl ResponseBody for wire::JobSwapped {}
impl ResponseBody for wire::Lock {}

impl ResponseBody for wire::Results {
    fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.results.iter().filter_map(|state| match state {
            State::Error { error } => Some(error),
            _ => None,
        })
    }
}

/// A destination for requests: the one replica whose id is `home`, or any replica if `home` is empty. Each destination has its
/// own connections and limits.
pub(crate) struct Replica {
    pub(crate) home: String,
    pub(crate) joins: Semaphore,
    pub(crate) leaves: Semaphore,
    /// Locked while a background task looks for another replica to take the new claims that would go to this one.
    pub(crate) replacing: Arc<Mutex<()>>,
    transport: Arc<Transport>,
    pool: Pool,
    hedge: Hedge,
    /// The index of the address that last served a request. New requests try it first.
    preferred: watch::Sender<usize>,
}

impl Replica {
    pub(crate) fn new(transport: &Arc<Transport>, home: String, address: usize) -> Self {
        Self {
            home,
            joins: Semaphore::new(IN_FLIGHT_MAX),
            leaves: Semaphore::new(IN_FLIGHT_MAX),
            replacing: Arc::default(),
            transport: Arc::clone(transport),
            pool: transport.new_pool(),
            hedge: Hedge::default(),
            preferred: watch::Sender::new(address % transport.addresses.len()),
        }
    }

    pub(crate) fn env(&self) -> &Env {
        &self.transport.env
    }

    pub(crate) fn preferred(&self) -> usize {
        *self.preferred.borrow()
    }

    /// Subscribes to changes of the preferred address.
    pub(crate) fn watch_preferred(&self) -> watch::Receiver<usize> {
        self.preferred.subscribe()
    }

    /// The address to try if `address` seems to have failed. If this destination is one particular replica (`home` is set), the
    /// result is the same address, because no other address is more likely to reach that replica.
    pub(crate) fn instead_of(&self, address: usize) -> usize {
        if self.home.is_empty() { (address + 1) % self.transport.addresses.len() } else { address }
    }

    /// When a request that starts now times out.
    pub(crate) fn deadline(&self) -> Moment {
        self.transport.env.now() + self.transport.timeout
    }

    /// Adds the address that an error came from to the error.
    pub(crate) fn locate(&self, error: Error, address: usize) -> Error {
        error.with("service", &self.transport.addresses[address])
    }

    pub(crate) async fn request<T: ResponseBody>(&self, call: &Call) -> Result<T> {
        let attempt = |address| self.request_at(address, call);
        let answer = self.fail_over(call.operation, self.preferred(), self.deadline(), attempt).await;
        answer.map_err(|error| call.attempts.with_outcome(error))
    }

    /// Runs a renewal as a hedged request: if the first attempt is slow, a second one runs concurrently on a new connection. The
    /// argument of `renewal` is the address to try first.
    pub(crate) async fn hedged<F: Future<Output = Result<()>>>(
        &self,
        ttl: Duration,
        renewal: impl Fn(usize) -> F,
    ) -> Result<()> {
        let reconnect = async {
            self.pool.discard_connections();
            true
        };
        let first = self.preferred();
        let (once, again) = (Box::pin(renewal(first)), Box::pin(renewal(self.instead_of(first))));
        self.hedge.run(self.env(), ttl, once, reconnect, again).await
    }

    /// Runs `attempt` on one address after another, starting at `first`, until it succeeds or the request itself is rejected. The
    /// caller must set an error's `Outcome`, which says whether the request may have been applied.
    pub(crate) async fn fail_over<T, F: Future<Output = Result<T, Fault>>>(
        &self,
        operation: &'static str,
        first: usize,
        until: Moment,
        attempt: impl Fn(usize) -> F,
    ) -> Result<T> {
        let Transport { addresses, env, timeout, .. } = &*self.transport;
        let order = (first..addresses.len()).chain(0..first);
        let served = first_ready(env, until, order, |address| {
            let attempt = attempt(address);
            async move {
                match attempt.await {
                    Ok(answer) => {
                        self.preferred.send_if_modified(|preferred| replace(preferred, address) != address);
                        Ok(Ok(answer))
                    }
                    Err(Fault::Refused(error)) => Ok(Err(self.locate(error, address))),
                    Err(Fault::Misdirected(error) | Fault::Unserved(error)) => {
                        Err(self.locate(error, address))
                    }
                }
            }
        });
        served.await.unwrap_or_else(|| {
            Err(self.locate(dns::explain(error::timed_out(operation, *timeout), &addresses.join(",")), first))
        })?
    }

    /// Sends the call to one address, without a timeout.
    pub(crate) async fn request_at<T: ResponseBody>(&self, address: usize, call: &Call) -> Result<T, Fault> {
        let mut tries = HOME_TRIES.div_ceil(self.transport.addresses.len());
        loop {
            let response = self.transport.send(&self.pool, address, call).await.map_err(Fault::Unserved)?;
            let answer = self.decode::<T>(call.operation, &response);
            if answer.as_ref().err().is_none_or(|fault| fault.error().outcome() == Outcome::NotApplied) {
                call.attempts.settle();
            }
            let has_failed = match &answer {
                Ok(answer) => answer.problems().any(|problem| !error::is_refusal_code(problem.code)),
                Err(fault) => !matches!(fault, Fault::Refused(_)),
            };
            if has_failed {
                response.close_connection();
            }
            tries -= 1;
            if tries == 0 || !matches!(answer, Err(Fault::Misdirected(_))) {
                return answer;
            }
        }
    }

    fn decode<T: ResponseBody>(&self, operation: &'static str, response: &Response) -> Result<T, Fault> {
        let (status, body) = (response.head.status, &response.body);
        let foreign = |_| Fault::Unserved(error::foreign(operation, status, self.transport.is_tls));
        if !status.is_success() {
            return Err(Fault::of(operation, serde_json::from_slice(body).map_err(foreign)?));
        }
        let body: &[u8] = if status == StatusCode::NO_CONTENT { b"null" } else { body };
        let answer: T = serde_json::from_slice(body).map_err(foreign)?;
        // If the service says that one claim has reached the wrong replica, that is true of the whole batch, because all claims
        // of a batch name the same replica as their `home`. So none of them has been applied.
        let is_misdirected = |problem: &&Problem| problem.code == Code::WrongReplica && !self.home.is_empty();
        let misdirected = answer.problems().find(is_misdirected).cloned();
        misdirected.map_or(Ok(answer), |problem| Err(Fault::of(operation, problem)))
    }
}
