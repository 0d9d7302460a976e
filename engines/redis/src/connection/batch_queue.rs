//! x

use std::collections::VecDeque;
use std::sync::atomic::AtomicUsize;
use std::sync::{Mutex, MutexGuard, PoisonError};

use redis::{Cmd, RedisError, RedisResult, Value};
use tokio::sync::oneshot;

use crate::schema::script::{Script, Scripts};
use crate::wire::{Join, Leave};

/// The most joins, and the most leaves, in a batch: a fraction of a millisecond of the server's time.
const BATCH_MAX: usize = 32;

/// A request that can share a script call with others of its type.
pub(crate) trait Batchable: Clone + Into<Step> {
    /// The script call for these requests. Its reply is an array if there are several.
    fn request<'a>(scripts: &'a Scripts, some: &[Self]) -> (&'a Script, Cmd);
}

impl Batchable for Join {
    fn request<'a>(scripts: &'a Scripts, some: &[Self]) -> (&'a Script, Cmd) {
        let script = if some.len() == 1 { &scripts.join_all } else { &scripts.join_each };
        (script, Self::cmd(script, some))
    }
}

impl Batchable for Leave {
    fn request<'a>(scripts: &'a Scripts, some: &[Self]) -> (&'a Script, Cmd) {
        let script = if some.len() == 1 { &scripts.leave } else { &scripts.leave_each };
        (script, Self::cmd(script, some))
    }
}

pub(crate) type ReplySender = oneshot::Sender<RedisResult<Value>>;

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
pub(crate) struct Steps {
    pub(crate) leaves: Vec<Leave>,
    pub(crate) joins: Vec<Join>,
    /// The callers of the leaves, and those of the joins.
    pub(crate) senders: [Vec<ReplySender>; 2],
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
    pub(crate) in_flight: AtomicUsize,
    /// The unsent batches. It is `Some` while a task is sending them.
    queue: Mutex<Option<VecDeque<Steps>>>,
}

impl ScriptBatcher {
    pub(crate) fn queue(&self) -> MutexGuard<'_, Option<VecDeque<Steps>>> {
        // Nothing in here panics half-way.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the request to the next batch, if one exists or the connection is `busy`. With `true`, the caller
    /// must start the task that sends it.
    pub(crate) fn enqueue(&self, one: &impl Batchable, busy: bool) -> Option<(Answer, bool)> {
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

/// The error of a request whose task was dropped.
pub(crate) fn gone() -> RedisError {
    std::io::Error::other("the connection's tokio runtime has shut down").into()
}
