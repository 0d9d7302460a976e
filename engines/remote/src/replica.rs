//! Finds the address that serves a request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use hyper::StatusCode;
use leasehold_core::kit::failover::first_ready;
use leasehold_core::kit::hedge::Hedge;
use leasehold_core::kit::http::{Pool, Response};
use leasehold_core::{Error, Moment, Outcome, Result};
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;

use crate::connection::{Call, Transport};
use crate::error::{self, Fault};
use crate::wire::{self, Code, Problem, State};

/// How many connections a request tries, over all addresses, to reach its home through a load balancer.
const HOME_TRIES: usize = 8;
/// The most joins, and the most leaves, in flight. Each needs a connection.
const IN_FLIGHT_MAX: usize = 64;

/// The body of a successful response.
pub(crate) trait Answer: DeserializeOwned {
    /// Why another replica should be asked, although the status is a success.
    fn problem(&self) -> Option<Problem> {
        None
    }
}

impl Answer for () {}
impl Answer for wire::Description {}
impl Answer for wire::Hint {}
impl Answer for wire::Info {}
impl Answer for wire::Locks {}

impl Answer for wire::Results {
    /// The problem of a batch in which this replica could serve no claim. One that may have been applied goes first.
    fn problem(&self) -> Option<Problem> {
        let problems = self.results.iter().map(|state| match state {
            State::Error { error } if matches!(error.code, Code::WrongReplica | Code::Unavailable) => {
                Some(error)
            }
            _ => None,
        });
        let problems = problems.collect::<Option<Vec<_>>>()?.into_iter().cloned();
        problems.min_by_key(|problem| problem.clone().into_error("").outcome() == Outcome::NotApplied)
    }
}

/// The replica with one home or, if the home is empty, any replica.
pub(crate) struct Replica {
    pub(crate) home: String,
    pub(crate) joins: Semaphore,
    pub(crate) leaves: Semaphore,
    /// Whether a task is looking for another home for new claims.
    pub(crate) is_being_replaced: AtomicBool,
    transport: Arc<Transport>,
    pool: Pool,
    hedge: Hedge,
    /// The address that answered last.
    preferred: AtomicUsize,
}

impl Replica {
    pub(crate) fn new(transport: &Arc<Transport>, home: String, address: usize) -> Self {
        Self {
            home,
            joins: Semaphore::new(IN_FLIGHT_MAX),
            leaves: Semaphore::new(IN_FLIGHT_MAX),
            is_being_replaced: AtomicBool::new(false),
            transport: Arc::clone(transport),
            pool: transport.new_pool(),
            hedge: Hedge::default(),
            preferred: AtomicUsize::new(address % transport.addresses.len()),
        }
    }

    pub(crate) fn preferred(&self) -> usize {
        self.preferred.load(Relaxed)
    }

    /// When a request that starts now times out.
    pub(crate) fn deadline(&self) -> Moment {
        self.transport.env.now() + self.transport.timeout
    }

    pub(crate) async fn request<T: Answer>(&self, call: &Call) -> Result<T> {
        self.request_until(call, self.deadline()).await.map(|(answer, _)| answer)
    }

    /// As [`request_until`](Self::request_until), for a renewal: if it is overdue, it is repeated on a new connection.
    pub(crate) async fn renew<T: Answer>(
        &self,
        call: &Call,
        ttl: Duration,
        until: Moment,
    ) -> Result<(T, usize)> {
        let reconnect = async {
            self.pool.discard_connections();
            true
        };
        let attempt = || async { Box::pin(self.request_until(call, until)).await };
        self.hedge.run(&self.transport.env, ttl, attempt(), reconnect, attempt()).await
    }

    /// Sends the call to one address after another. Returns the answer, and the address that gave it.
    pub(crate) async fn request_until<T: Answer>(&self, call: &Call, until: Moment) -> Result<(T, usize)> {
        let Transport { addresses, env, timeout, .. } = &*self.transport;
        let first = self.preferred();
        let order = (first..addresses.len()).chain(0..first);
        let served = first_ready(env, until, order, |address| async move {
            let locate = |error: Error| error.with("service", &addresses[address]);
            match self.request_at(address, call).await {
                Ok(answer) => Ok((Ok(answer), address)),
                Err(Fault::Refused(error)) => Ok((Err(locate(error)), address)),
                Err(Fault::Misdirected(error) | Fault::Unserved(error)) => Err(locate(error)),
            }
        });
        let timed_out = || Err(error::timed_out(call.operation, *timeout).with("service", &addresses[first]));
        let answer =
            served.await.unwrap_or_else(timed_out).and_then(|(answer, address)| Ok((answer?, address)));
        answer
            .inspect(|(_, address)| self.preferred.store(*address, Relaxed))
            .map_err(|error| call.attempts.with_outcome(error))
    }

    /// Sends the call to one address, without a timeout.
    pub(crate) async fn request_at<T: Answer>(&self, address: usize, call: &Call) -> Result<T, Fault> {
        let mut tries = HOME_TRIES.div_ceil(self.transport.addresses.len());
        loop {
            let response = self.transport.send(&self.pool, address, call).await.map_err(Fault::Unserved)?;
            let answer = self.decode(call.operation, &response);
            if answer.as_ref().err().is_none_or(|fault| fault.error().outcome() == Outcome::NotApplied) {
                call.attempts.settle();
            }
            if matches!(answer, Err(Fault::Misdirected(_) | Fault::Unserved(_))) {
                response.close_connection();
            }
            tries -= 1;
            if tries == 0 || !matches!(answer, Err(Fault::Misdirected(_))) {
                return answer;
            }
        }
    }

    fn decode<T: Answer>(&self, operation: &'static str, response: &Response) -> Result<T, Fault> {
        let (status, body) = (response.head.status, &response.body);
        let foreign = |_| Fault::Unserved(error::foreign(operation, status, self.transport.is_tls));
        if !status.is_success() {
            return Err(Fault::of(operation, serde_json::from_slice(body).map_err(foreign)?));
        }
        let body: &[u8] = if status == StatusCode::NO_CONTENT { b"null" } else { body };
        let answer: T = serde_json::from_slice(body).map_err(foreign)?;
        answer.problem().map_or(Ok(answer), |problem| Err(Fault::of(operation, problem)))
    }
}
