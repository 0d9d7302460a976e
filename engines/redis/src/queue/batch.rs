//! Batches the requests of many tasks into one script call, because the call itself costs the server as much
//! as the work for one or two claims.
//!
//! No request waits for a batch to fill. While few requests are in flight and none is queued, each is sent at
//! once. Under load, the requests made during one turn of the runtime are sent at the end of that turn,
//! whatever else is in flight: the connection is pipelined, and core's `Batcher`, which keeps one batch in
//! flight, would leave it idle.
//!
//! A batched join is never sent before an earlier leave, or a task that drops a guard and locks again would
//! queue behind itself.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::{join, poll_immediate};
use redis::{ErrorKind, RedisResult, Value};

use crate::connection::batch_queue::{Batchable, ReplySender, Steps, gone};
use crate::connection::session::{Session, Wire};
use crate::schema::script::Scripts;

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
    /// Sends a request; under load, in a batch.
    pub(crate) async fn run_batched(
        self: &Arc<Self>,
        scripts: &'static Scripts,
        one: &impl Batchable,
    ) -> RedisResult<Value> {
        let others = self.batcher.in_flight.fetch_add(1, Ordering::Relaxed);
        let _in_flight = InFlight(&self.batcher.in_flight);
        // In a cluster, one script cannot use keys of several slots.
        let busy = others >= BATCH_FROM && matches!(self.wire, Wire::One(_));
        let Some((answer, first)) = self.batcher.enqueue(one, busy) else {
            return self.run_one(scripts, one).await;
        };
        if first {
            self.send_next_batch(scripts);
        }
        answer.await.unwrap_or_else(|_| Err(gone()))
    }

    /// Sends the next batch at the end of this turn of the runtime. A separate task does that, so that
    /// cancelling one caller does not cancel the others.
    fn send_next_batch(self: &Arc<Self>, scripts: &'static Scripts) {
        let (session, abandon) = (Arc::clone(self), Abandon(Some(Arc::clone(self))));
        self.runtime.spawn(async move {
            tokio::task::yield_now().await;
            let steps = session.batcher.queue().as_mut().and_then(VecDeque::pop_front);
            let Steps { leaves, joins, senders: [left, joined] } = steps.unwrap_or_default();
            let mut both =
                pin!(join(session.run_for(scripts, leaves, left), session.run_for(scripts, joins, joined)));
            // The next batch may start only when the connection has this one, to keep their order.
            let done = poll_immediate(&mut both).await;
            abandon.dismiss();
            if session.batcher.queue().take_if(|queue| queue.is_empty()).is_none() {
                session.send_next_batch(scripts);
            }
            if done.is_none() {
                both.await;
            }
        });
    }

    async fn run_for<T: Batchable>(
        &self,
        scripts: &'static Scripts,
        some: Vec<T>,
        senders: Vec<ReplySender>,
    ) {
        if !some.is_empty() {
            let (script, cmd) = T::request(scripts, &some);
            distribute(senders, self.run(script, &cmd).await);
        }
    }
}

/// Empties the queue if its task ends with the runtime, so that the queued requests fail and later ones do
/// not wait behind them.
struct Abandon(Option<Arc<Session>>);

impl Abandon {
    fn dismiss(mut self) {
        self.0 = None;
    }
}

impl Drop for Abandon {
    fn drop(&mut self) {
        if let Some(session) = self.0.take() {
            let queue = session.batcher.queue().take();
            drop(queue);
        }
    }
}

/// Gives each caller its part of the reply, or the error of the whole batch.
fn distribute(senders: Vec<ReplySender>, answer: RedisResult<Value>) {
    let answers: Vec<RedisResult<Value>> = match answer {
        Ok(answer) if senders.len() == 1 => vec![Ok(answer)],
        Ok(Value::Array(answers)) if answers.len() == senders.len() => {
            answers.into_iter().map(Value::extract_error).collect()
        }
        Ok(odd) => {
            let odd =
                (ErrorKind::UnexpectedReturnType, "expected one reply for each request", format!("{odd:?}"));
            vec![Err(odd.into()); senders.len()]
        }
        Err(error) => vec![Err(error); senders.len()],
    };
    for (sender, answer) in senders.into_iter().zip(answers) {
        // The caller may have been cancelled.
        let _ = sender.send(answer);
    }
}
