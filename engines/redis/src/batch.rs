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

use crate::script::{Script, Scripts};
use crate::session::{Session, Wire};
use crate::wire::{Join, Leave};

/// Batching starts when this many requests are in flight.
const BATCH_FROM: usize = 4;
/// The most that go together: a fraction of a millisecond of the server's time.
const TOGETHER_MAX: usize = 32;

/// A kind of request that can go together with others of its kind.
pub(crate) trait Many: Clone + Into<Step> {
    /// One request for one of them, answered for it, or for several, answered for each.
    fn request<'a>(scripts: &'a Scripts, some: &[Self]) -> (&'a Script, Cmd);
}

/// Who waits for an answer.
type ReplySender = oneshot::Sender<RedisResult<Value>>;
/// What it waits for.
type Answer = oneshot::Receiver<RedisResult<Value>>;

/// What happens at a lock.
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

/// What is sent at one time: the leaves, and then the joins.
#[derive(Default)]
struct Steps {
    leaves: Vec<Leave>,
    joins: Vec<Join>,
    /// Who waits for an answer: of those who leave, and of those who join.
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

    /// Whether this may go with them. A leave must not get before the join of its own claim.
    fn takes(&self, step: &Step) -> bool {
        match step {
            Step::Leave(leave) => {
                self.leaves.len() < TOGETHER_MAX && self.joins.iter().all(|join| join.id != leave.id)
            }
            Step::Join(_) => self.joins.len() < TOGETHER_MAX,
        }
    }
}

/// The joins and leaves on one connection.
#[derive(Default)]
pub(crate) struct ScriptBatcher {
    under_way: AtomicUsize,
    /// What has not been sent yet, while there is a task that sees to it.
    line: Mutex<Option<VecDeque<Steps>>>,
}

/// A request that is under way.
struct Turn<'a>(&'a AtomicUsize);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ScriptBatcher {
    fn line(&self) -> MutexGuard<'_, Option<VecDeque<Steps>>> {
        // Nothing in here panics half-way.
        self.line.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Joins those who go next, if there are any or it is `busy`; and whether it is the first, who must see to it that they do.
    fn line_up(&self, one: &impl Many, busy: bool) -> Option<(Answer, bool)> {
        let mut line = self.line();
        let first = line.is_none();
        if first && !busy {
            return None;
        }
        let (line, step) = (line.get_or_insert_default(), one.clone().into());
        let mut steps = line.pop_back_if(|steps| steps.takes(&step)).unwrap_or_default();
        let answer = steps.add(step);
        line.push_back(steps);
        Some((answer, first))
    }
}

impl Session {
    /// Runs what does this; under load, for several at a time.
    pub(crate) async fn run_together(
        self: &Arc<Self>,
        scripts: &'static Scripts,
        one: &impl Many,
    ) -> RedisResult<Value> {
        let others = self.batcher.under_way.fetch_add(1, Ordering::Relaxed);
        let _turn = Turn(&self.batcher.under_way);
        // In a cluster the keys of several would be in several slots.
        let busy = others >= BATCH_FROM && matches!(self.wire, Wire::One(_));
        let Some((answer, first)) = self.batcher.line_up(one, busy) else {
            return self.run_one(scripts, one).await;
        };
        if first {
            self.run_line(scripts);
        }
        hear(answer).await
    }

    /// Runs what lines up in this turn of the runtime, in a task of its own: nobody's request ends with whoever came first.
    fn run_line(self: &Arc<Self>, scripts: &'static Scripts) {
        let (session, abandon) = (Arc::clone(self), Abandon(Some(Arc::clone(self))));
        self.runtime.spawn(async move {
            tokio::task::yield_now().await;
            let steps = session.batcher.line().as_mut().and_then(VecDeque::pop_front);
            let Steps { leaves, joins, senders: [left, joined] } = steps.unwrap_or_default();
            let mut both =
                pin!(join(session.run_for(scripts, leaves, left), session.run_for(scripts, joins, joined)));
            // Only once these are with the connection may others follow.
            let done = poll_immediate(&mut both).await;
            abandon.dismiss();
            if session.batcher.line().take_if(|line| line.is_empty()).is_none() {
                session.run_line(scripts);
            }
            if done.is_none() {
                both.await;
            }
        });
    }

    async fn run_for<T: Many>(&self, scripts: &'static Scripts, some: Vec<T>, senders: Vec<ReplySender>) {
        if !some.is_empty() {
            let (script, cmd) = T::request(scripts, &some);
            tell(senders, self.run(script, &cmd).await);
        }
    }
}

/// Empties the line if its task ends with the runtime, so that the queued requests fail and later ones do not wait behind them.
struct Abandon(Option<Arc<Session>>);

impl Abandon {
    fn dismiss(mut self) {
        self.0 = None;
    }
}

impl Drop for Abandon {
    fn drop(&mut self) {
        if let Some(session) = self.0.take() {
            let line = session.batcher.line().take();
            drop(line);
        }
    }
}

/// The answer, once it is there.
async fn hear(answer: Answer) -> RedisResult<Value> {
    answer.await.unwrap_or_else(|_| Err(gone()))
}

/// Why there is none.
pub(crate) fn gone() -> RedisError {
    std::io::Error::other("the connection's tokio runtime has shut down").into()
}

/// Tells each what it was answered, or all what went wrong.
fn tell(senders: Vec<ReplySender>, answer: RedisResult<Value>) {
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
        // Whoever went away has no use for it.
        let _ = sender.send(answer);
    }
}
