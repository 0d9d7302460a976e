//! Sends the requests of one call in batches, one series of batches for each replica.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{Error, Result};
use serde::Serialize;

use crate::connection::Call;
use crate::error::{self, Fault};
use crate::replica::Replica;
use crate::service::Service;
use crate::verbs::{FIRST_TTL, is_long};
use crate::wire::{self, BATCH_MAX, State};

/// After a `join` has been unanswered for this long, new claims go to another home.
const SLOW: Duration = Duration::from_secs(1);

/// The request for one claim. The requests of one call are all of one kind.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Request {
    Join(wire::Join),
    Refresh(wire::Refresh),
    Leave(wire::Leave),
}

/// A request and its destination, or why it is not sent.
pub(crate) type Item = Result<(Arc<Replica>, Request)>;

/// A state other than [`State::Error`], and the address that reported it.
pub(crate) type Answered = Result<(State, usize)>;

impl Request {
    fn renewal_ttl(&self) -> Option<Duration> {
        match self {
            Self::Refresh(refresh) => Some(Duration::from_millis(refresh.ttl_ms)),
            _ => None,
        }
    }

    pub(crate) fn call(batch: &[&Self]) -> Call {
        let (operation, path) = match batch[0] {
            Self::Join(_) => ("join", "/v1/batch/join"),
            Self::Refresh(_) => ("refresh", "/v1/batch/refresh"),
            Self::Leave(_) => ("leave", "/v1/batch/leave"),
        };
        let is_long = |request: &&Self| matches!(request, Self::Join(join) if is_long(Duration::from_millis(join.ttl_ms)));
        let mut path = path.to_owned();
        if batch.iter().any(is_long) {
            path += &format!("?first_ttl_ms={}", wire::millis(FIRST_TTL));
        }
        Call::post(operation, &path, &wire::Batch { claims: batch.to_vec() })
    }
}

impl Service {
    /// Returns one answer for each item, in order.
    pub(crate) async fn send(self: &Arc<Self>, items: &[Item]) -> Vec<Answered> {
        let mut groups: Vec<(&Arc<Replica>, Vec<usize>, Vec<&Request>)> = Vec::new();
        let mut answers = Vec::with_capacity(items.len());
        for (index, item) in items.iter().enumerate() {
            match item {
                Ok((replica, request)) => match groups.iter_mut().find(|group| Arc::ptr_eq(group.0, replica))
                {
                    Some((_, indices, requests)) => {
                        indices.push(index);
                        requests.push(request);
                    }
                    None => groups.push((replica, vec![index], vec![request])),
                },
                Err(error) => answers.push((index, Err(error.clone()))),
            }
        }
        let sent =
            join_all(groups.iter().map(|(replica, _, requests)| self.send_in_order(replica, requests))).await;
        answers
            .extend(groups.into_iter().flat_map(|(_, indices, _)| indices).zip(sent.into_iter().flatten()));
        answers.sort_unstable_by_key(|(index, _)| *index);
        answers.into_iter().map(|(_, answer)| answer).collect()
    }

    async fn send_in_order(self: &Arc<Self>, replica: &Arc<Replica>, requests: &[&Request]) -> Vec<Answered> {
        let mut answers = Vec::with_capacity(requests.len());
        for batch in requests.chunks(BATCH_MAX) {
            let mut sending = pin!(self.send_batch(replica, batch));
            let mut sent = None;
            if matches!(batch[0], Request::Join(_)) && !replica.home.is_empty() {
                sent = self.env().clock.in_time(self.env().now() + SLOW, &mut sending).await;
                if sent.as_ref().is_none_or(|sent| sent.as_ref().is_err_and(Error::is_transient)) {
                    self.replace(replica);
                }
            }
            let sent = match sent {
                Some(sent) => sent,
                None => sending.await,
            };
            answers.extend(sent.unwrap_or_else(|error| vec![Err(error); batch.len()]));
        }
        answers
    }

    async fn send_batch(&self, replica: &Replica, batch: &[&Request]) -> Result<Vec<Answered>> {
        let (call, until) = (Request::call(batch), replica.deadline());
        let turn = async {
            match batch[0] {
                Request::Join(_) => replica.joins.acquire().await.ok(),
                Request::Leave(_) => replica.leaves.acquire().await.ok(),
                Request::Refresh(_) => None,
            }
        };
        let turn = self.env().clock.in_time(until, turn).await;
        let _turn = turn.ok_or_else(|| error::timed_out(call.operation, self.transport.timeout))?;
        let (wire::Results { results }, address) =
            match batch.iter().filter_map(|request| request.renewal_ttl()).min() {
                Some(ttl) => replica.renew(&call, ttl, until).await?,
                None => replica.request_until(&call, until).await?,
            };
        if results.len() != batch.len() {
            return Err(error::malformed(call.operation, "the wrong number of results"));
        }
        let answer = |state| match state {
            State::Error { error } => {
                Err(call.attempts.with_outcome(Fault::of(call.operation, error).into_error()))
            }
            state => Ok((state, address)),
        };
        Ok(results.into_iter().map(answer).collect())
    }
}
