//! Batches the requests of many tasks into one script call, because the call itself costs the server as much
//! as the work for one or two claims.
//!
//! No request waits for a batch to fill. While few requests are in flight and none is queued, each is sent at once.
//! Under load, a task yields to the runtime once, and then sends all requests that were made meanwhile, even if earlier
//! batches are still in flight. Core's `Batcher` is not used, because it keeps only one batch in flight and would leave
//! the pipelined connection idle.
//!
//! A batched join is never sent before an earlier leave. Otherwise a task that drops a guard and locks again would
//! queue behind its own old claim.
//!
//! A sharded server refuses a batch. Its requests are then repeated one by one, and no further batch is sent. Later
//! requests can overtake the repeated ones, as they can when the server does not have a script.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::{join, join_all, poll_immediate};
use redis::{ErrorKind, RedisResult, Value};

use crate::connection::batch_queue::{Batchable, PendingBatch, ReplySender, runtime_gone};
use crate::connection::session::Session;
use crate::error;
use crate::schema::script::Scripts;
use crate::wire::origin::Ran;

/// Batching starts when this many requests are in flight.
const BATCH_FROM: usize = 4;

/// Counts a request as in flight until it is dropped.
struct InFlight<'a>(&'a AtomicUsize);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Session {
    /// Sends a request. Under load, it is sent as part of a batch.
    pub(crate) async fn run_batched(
        self: &Arc<Self>,
        scripts: &'static Scripts,
        request: &impl Batchable,
    ) -> RedisResult<Ran> {
        let others = self.batcher.in_flight.fetch_add(1, Ordering::Relaxed);
        let _in_flight = InFlight(&self.batcher.in_flight);
        let busy = others >= BATCH_FROM && self.key_rules.allow_batches();
        let Some((answer, first)) = self.batcher.enqueue(request, busy) else {
            return self.run_one(scripts, request).await;
        };
        if first {
            self.send_next_batch(scripts);
        }
        answer.await.unwrap_or_else(|_| Err(runtime_gone()))
    }

    /// Spawns a task that lets the other ready tasks run, and then sends the next batch. A separate task is used so
    /// that cancelling one caller does not cancel the other requests of its batch.
    fn send_next_batch(self: &Arc<Self>, scripts: &'static Scripts) {
        let (session, clear) = (Arc::clone(self), ClearOnDrop(Some(Arc::clone(self))));
        self.runtime.spawn(async move {
            tokio::task::yield_now().await;
            let batch = session.batcher.queue().as_mut().and_then(VecDeque::pop_front);
            let PendingBatch { leaves, joins, senders: [left, joined] } = batch.unwrap_or_default();
            let mut both =
                pin!(join(session.run_for(scripts, leaves, left), session.run_for(scripts, joins, joined)));
            // Polls once to hand this batch to the connection before the next one starts, which keeps the batches in
            // order.
            let done = poll_immediate(&mut both).await;
            clear.dismiss();
            if session.batcher.queue().take_if(|queue| queue.is_empty()).is_none() {
                session.send_next_batch(scripts);
            }
            if done.is_none() {
                both.await;
            }
        });
    }

    /// Sends these requests in one script call if the server allows that, and otherwise in one call each.
    async fn run_for<T: Batchable>(
        &self,
        scripts: &'static Scripts,
        requests: Vec<T>,
        senders: Vec<ReplySender>,
    ) {
        let mut answers = Vec::new().into_iter();
        if requests.len() > 1 && self.key_rules.allow_batches() {
            let (script, cmd) = T::request(scripts, &requests);
            answers = split(self.run_at(script, &cmd).await, requests.len()).into_iter();
        }
        let mut singles = Vec::new();
        for (request, sender) in requests.iter().zip(senders) {
            // Sending an answer fails if its caller has been cancelled.
            match answers.next().filter(|answer| !answer.as_ref().is_err_and(error::refuses_keys)) {
                Some(answer) => drop(sender.send(answer)),
                None => singles.push(async move { drop(sender.send(self.run_one(scripts, request).await)) }),
            }
        }
        join_all(singles).await;
    }
}

/// Empties the queue if the sending task is dropped because its runtime shuts down. The queued requests then fail, and
/// later ones do not wait behind them.
struct ClearOnDrop(Option<Arc<Session>>);

impl ClearOnDrop {
    fn dismiss(mut self) {
        self.0 = None;
    }
}

impl Drop for ClearOnDrop {
    fn drop(&mut self) {
        if let Some(session) = self.0.take() {
            let queue = session.batcher.queue().take();
            drop(queue);
        }
    }
}

/// Each request's part of the reply to a batch of `count` requests, or the error of the whole batch.
pub(super) fn split(answer: RedisResult<Ran>, count: usize) -> Vec<RedisResult<Ran>> {
    match answer {
        Ok(Ran { value: Value::Array(answers), origin }) if answers.len() == count => {
            let part = |answer: Value| Ok(Ran { value: answer.extract_error()?, origin: origin.clone() });
            answers.into_iter().map(part).collect()
        }
        Ok(Ran { value: odd, .. }) => {
            let odd =
                (ErrorKind::UnexpectedReturnType, "expected one reply for each request", format!("{odd:?}"));
            vec![Err(odd.into()); count]
        }
        Err(error) => vec![Err(error); count],
    }
}
