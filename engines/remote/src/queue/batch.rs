//! Groups the requests of one engine call by replica, and sends each group as a series of batches.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use futures_util::future::join_all;
use leasehold_core::engine::Answers;
use leasehold_core::{Batch, Reply};

use super::delivery::deliver;
use super::homes::SLOW_JOIN;
use super::request::{ClaimResult, Item, Request};
use crate::connection::replica::Replica;
use crate::error;
use crate::service::Service;
use crate::wire::BATCH_MAX;

impl Service {
    /// Runs a request in its own task, so that it completes and frees its in-flight permit even if the reply is dropped or no
    /// longer polled.
    pub(crate) fn spawn<T: Clone + Send + 'static>(
        &self,
        operation: &'static str,
        count: usize,
        request: impl Future<Output = Answers<T>> + Send + 'static,
    ) -> Reply<T> {
        let task = self.runtime.spawn(request);
        Reply::new(async move {
            task.await
                .unwrap_or_else(|_| Batch::from_elem(Err(error::runtime_ended(operation)), count).into())
        })
    }

    /// Returns one answer for each item, in order. Sets `resent` if a copy of one of them may still arrive.
    pub(crate) async fn send(self: &Arc<Self>, items: &[Item], resent: &AtomicBool) -> Vec<ClaimResult> {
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
            join_all(groups.iter().map(|(replica, _, requests)| self.send_group(replica, requests, resent)))
                .await;
        answers
            .extend(groups.into_iter().flat_map(|(_, indices, _)| indices).zip(sent.into_iter().flatten()));
        answers.sort_unstable_by_key(|(index, _)| *index);
        answers.into_iter().map(|(_, answer)| answer).collect()
    }

    /// Sends one replica's batches, one after another.
    async fn send_group(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        requests: &[&Request],
        resent: &AtomicBool,
    ) -> Vec<ClaimResult> {
        let mut answers = Vec::with_capacity(requests.len());
        for batch in requests.chunks(BATCH_MAX) {
            let mut sending = pin!(self.send_batch(replica, batch, resent));
            let mut sent = None;
            if matches!(batch[0], Request::Join(_) | Request::Try(_)) && !replica.home.is_empty() {
                sent = self.env().clock.in_time(self.env().now() + SLOW_JOIN, &mut sending).await;
                let has_failed =
                    |answer: &ClaimResult| answer.as_ref().is_err_and(|error| !error::is_refusal(error));
                if sent.as_ref().is_none_or(|sent| sent.iter().any(has_failed)) {
                    self.replace_home(replica);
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

    async fn send_batch(
        &self,
        replica: &Replica,
        batch: &[&Request],
        resent: &AtomicBool,
    ) -> Vec<ClaimResult> {
        let until = replica.deadline();
        let permit = async {
            match batch[0] {
                Request::Join(_) | Request::Try(_) => replica.joins.acquire().await.ok(),
                Request::Leave(_) => replica.leaves.acquire().await.ok(),
                Request::Refresh { .. } => None,
            }
        };
        match self.env().clock.in_time(until, permit).await {
            Some(_permit) => deliver(replica, batch, until, resent).await,
            None => vec![Err(error::timed_out(batch[0].operation(), self.transport.timeout)); batch.len()],
        }
    }
}
