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
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::future::{join, poll_immediate};
use redis::{Cmd, ErrorKind, RedisError, RedisResult, Value};
use tokio::sync::oneshot;

use crate::connection::session::{Session, Wire};
use crate::schema::script::{Script, Scripts};
use crate::wire::{Join, Leave};

/// Batching starts when this many requests are in flight.
const BATCH_FROM: usize = 4;
/// The most joins, and the most leaves, in a batch: a fraction of a millisecond of the server's time.
const BATCH_MAX: usize = 32;

/// A request that can share a script call with others of its type.
pub(crate) trait Batchable: Clone + Into<Step> {
    /// The script call for these requests. Its reply is an array if there are several.
    fn request<'a>(scripts: &'a Scripts, some: &[Self]) -> (&'a Script, Cmd);
}

type ReplySender = oneshot::Sender<RedisResult<Value>>;
type Answer = oneshot::Receiver<RedisResult<Value>>;

/// A request in a batch.
pub(crate) enum Step {
    Leave(Leave),
    Join(Join),
}

impl From<Leave> for Step {
    fn from(leave: Leave) -> Self {
        Self::Leave(leave)
    }
}

impl From<Join> for Step {
    fn from(join: Join) -> Self {
        Self::Join(join)
    }
}

/// One batch. Its leaves are sent before its joins.
#[derive(Default)]
struct Steps {
    leaves: Vec<Leave>,
    joins: Vec<Join>,
    /// The callers of the leaves, and those of the joins.
    senders: [Vec<ReplySender>; 2],
}

impl Steps {
    fn add(&mut self, step: Step) -> Answer {
        let (sender, answer) = oneshot::channel();
        match step {
            Step::Leave(leave) => {
                self.leaves.push(leave);
                self.senders[0].push(sender);
            }
            Step::Join(join) => {
                self.joins.push(join);
                self.senders[1].push(sender);
            }
        }
        answer
    }

    /// Whether the request fits into this batch. A leave must not overtake the join of its own claim.
    fn takes(&self, step: &Step) -> bool {
        match step {
            Step::Leave(leave) => {
                self.leaves.len() < BATCH_MAX && self.joins.iter().all(|join| join.id != leave.id)
            }
            Step::Join(_) => self.joins.len() < BATCH_MAX,
        }
    }
}

/// The joins and leaves on one connection.
#[derive(Default)]
pub(crate) struct ScriptBatcher {
    in_flight: AtomicUsize,
    /// The unsent batches. It is `Some` while a task is sending them.
    queue: Mutex<Option<VecDeque<Steps>>>,
}

/// Counts a request as in flight until it is dropped.
struct InFlight<'a>(&'a AtomicUsize);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ScriptBatcher {
    fn queue(&self) -> MutexGuard<'_, Option<VecDeque<Steps>>> {
        // Nothing in here panics half-way.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the request to the next batch, if one exists or the connection is `busy`. With `true`, the caller
    /// must start the task that sends it.
    fn enqueue(&self, one: &impl Batchable, busy: bool) -> Option<(Answer, bool)> {
        let mut queue = self.queue();
        let first = queue.is_none();
        if first && !busy {
            return None;
        }
        let (queue, step) = (queue.get_or_insert_default(), one.clone().into());
        let mut steps = queue.pop_back_if(|steps| steps.takes(&step)).unwrap_or_default();
        let answer = steps.add(step);
        queue.push_back(steps);
        Some((answer, first))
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

/// The error of a request whose task was dropped.
pub(crate) fn gone() -> RedisError {
    std::io::Error::other("the connection's tokio runtime has shut down").into()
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
