//! Sends the requests of one call in batches, one series of batches for each replica.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::Result;
use serde::Serialize;

use super::delivery::deliver;
use super::homes::SLOW;
use super::join::{FIRST_TTL, is_long};
use crate::connection::replica::Replica;
use crate::connection::transport::Call;
use crate::service::Service;
use crate::wire::{BATCH_MAX, State};
use crate::{error, wire};

/// The request for one claim. The requests of one call are all of one kind.
#[derive(Clone, Serialize)]
#[serde(untagged)]
pub(crate) enum Request {
    Join(wire::Join),
    Try(wire::Join),
    Refresh(wire::Refresh),
    Leave(wire::Leave),
}

/// A request and its destination, or why it is not sent.
pub(crate) type Item = Result<(Arc<Replica>, Request)>;

/// A state, which is a [`State::Error`] only for a try that found the lock busy, and for a leave that found its claim missing.
pub(crate) type Answered = Result<State>;

impl Request {
    pub(crate) fn renewal_ttl(&self) -> Option<Duration> {
        match self {
            Self::Refresh(refresh) => Some(Duration::from_millis(refresh.ttl_ms)),
            _ => None,
        }
    }

    pub(crate) fn operation(&self) -> &'static str {
        match self {
            Self::Join(_) | Self::Try(_) => "join",
            Self::Refresh(_) => "refresh",
            Self::Leave(_) => "leave",
        }
    }

    pub(crate) fn call(batch: &[&Self]) -> Call {
        let operation = batch[0].operation();
        let is_long = |request: &&Self| matches!(request, Self::Join(join) | Self::Try(join) if is_long(Duration::from_millis(join.ttl_ms)));
        // An older service ignores these options. It queues a try, which the client then withdraws.
        let options = [
            batch.iter().any(is_long).then(|| format!("first_ttl_ms={}", wire::millis(FIRST_TTL))),
            matches!(batch[0], Self::Try(_)).then(|| "try=true".to_owned()),
        ];
        let mut path = format!("/v1/batch/{operation}");
        for (separator, option) in ['?', '&'].into_iter().zip(options.into_iter().flatten()) {
            path += &format!("{separator}{option}");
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
            if matches!(batch[0], Request::Join(_) | Request::Try(_)) && !replica.home.is_empty() {
                sent = self.env().clock.in_time(self.env().now() + SLOW, &mut sending).await;
                let has_failed =
                    |answer: &Answered| answer.as_ref().is_err_and(|error| !error::is_refusal(error));
                if sent.as_ref().is_none_or(|sent| sent.iter().any(has_failed)) {
                    self.replace(replica);
                }
            }
            let sent = match sent {
                Some(sent) => sent,
                None => sending.await,
            };
            answers.extend(sent);
        }
        answers
    }

    async fn send_batch(&self, replica: &Replica, batch: &[&Request]) -> Vec<Answered> {
        let until = replica.deadline();
        let turn = async {
            match batch[0] {
                Request::Join(_) | Request::Try(_) => replica.joins.acquire().await.ok(),
                Request::Leave(_) => replica.leaves.acquire().await.ok(),
                Request::Refresh(_) => None,
            }
        };
        match self.env().clock.in_time(until, turn).await {
            Some(_turn) => deliver(replica, batch, until).await,
            None => vec![Err(error::timed_out(batch[0].operation(), self.transport.timeout)); batch.len()],
        }
    }
}
