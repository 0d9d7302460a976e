//! The joins and leaves that wait to be sent in a batch. `queue::batch` explains when requests are batched, and sends
//! them.

use std::collections::VecDeque;
use std::sync::atomic::AtomicUsize;
use std::sync::{Mutex, MutexGuard};

use leasehold_core::sync::Unpoisoned;
use redis::{Cmd, RedisError, RedisResult};
use tokio::sync::oneshot;

use crate::schema::script::{Script, Scripts};
use crate::wire::origin::Ran;
use crate::wire::{Join, Leave};

/// The maximum number of joins in a batch, and also of leaves. That takes the server a fraction of a millisecond.
const BATCH_MAX: usize = 32;

/// A request that can share a script call with others of its type.
pub(crate) trait Batchable: Clone + Into<Request> {
    /// Builds the script call for these requests. If there are several, its reply is an array with one element for
    /// each.
    fn request<'a>(scripts: &'a Scripts, requests: &[Self]) -> (&'a Script, Cmd);
}

impl Batchable for Join {
    fn request<'a>(scripts: &'a Scripts, requests: &[Self]) -> (&'a Script, Cmd) {
        let script = if requests.len() == 1 { &scripts.join_exclusive } else { &scripts.join_each };
        (script, Self::cmd(script, requests))
    }
}

impl Batchable for Leave {
    fn request<'a>(scripts: &'a Scripts, requests: &[Self]) -> (&'a Script, Cmd) {
        let script = if requests.len() == 1 { &scripts.leave } else { &scripts.leave_each };
        (script, Self::cmd(script, requests))
    }
}

pub(crate) type ReplySender = oneshot::Sender<RedisResult<Ran>>;

type ReplyReceiver = oneshot::Receiver<RedisResult<Ran>>;

/// A request in a batch.
pub(crate) enum Request {
    Leave(Leave),
    Join(Join),
}

impl From<Leave> for Request {
    fn from(leave: Leave) -> Self {
        Self::Leave(leave)
    }
}

impl From<Join> for Request {
    fn from(join: Join) -> Self {
        Self::Join(join)
    }
}

/// One batch. Its leaves are sent before its joins.
#[derive(Default)]
pub(crate) struct PendingBatch {
    pub(crate) leaves: Vec<Leave>,
    pub(crate) joins: Vec<Join>,
    /// The reply channels of the leaves (index 0) and of the joins (index 1), in the order of the requests.
    pub(crate) senders: [Vec<ReplySender>; 2],
}

impl PendingBatch {
    fn add(&mut self, request: Request) -> ReplyReceiver {
        let (sender, answer) = oneshot::channel();
        match request {
            Request::Leave(leave) => {
                self.leaves.push(leave);
                self.senders[0].push(sender);
            }
            Request::Join(join) => {
                self.joins.push(join);
                self.senders[1].push(sender);
            }
        }
        answer
    }

    /// Whether the request may be added to this batch. A leave may not if the batch has the join of the same claim,
    /// because leaves are sent first and it would overtake that join.
    fn accepts(&self, request: &Request) -> bool {
        match request {
            Request::Leave(leave) => {
                self.leaves.len() < BATCH_MAX && self.joins.iter().all(|join| join.id != leave.id)
            }
            Request::Join(_) => self.joins.len() < BATCH_MAX,
        }
    }
}

/// The batching state of one session.
#[derive(Default)]
pub(crate) struct ScriptBatcher {
    /// The number of joins and leaves that could be batched and have no reply yet.
    pub(crate) in_flight: AtomicUsize,
    /// The unsent batches, oldest first. This is `Some` exactly while a task is responsible for sending them.
    queue: Mutex<Option<VecDeque<PendingBatch>>>,
}

impl ScriptBatcher {
    pub(crate) fn queue(&self) -> MutexGuard<'_, Option<VecDeque<PendingBatch>>> {
        self.queue.lock().unpoisoned()
    }

    /// Adds the request to an unsent batch, if batching is already under way or the connection is `busy`. Otherwise
    /// returns `None`, and the caller must send the request itself. If the returned flag is true, the caller must start
    /// the task that sends the batches.
    pub(crate) fn enqueue(&self, item: &impl Batchable, busy: bool) -> Option<(ReplyReceiver, bool)> {
        let mut queue = self.queue();
        let first = queue.is_none();
        if first && !busy {
            return None;
        }
        let (queue, request) = (queue.get_or_insert_default(), item.clone().into());
        let mut batch = queue.pop_back_if(|batch| batch.accepts(&request)).unwrap_or_default();
        let answer = batch.add(request);
        queue.push_back(batch);
        Some((answer, first))
    }
}

/// The error for a request whose task was dropped because the connection's runtime has shut down.
pub(crate) fn runtime_gone() -> RedisError {
    std::io::Error::other("the connection's tokio runtime has shut down").into()
}
