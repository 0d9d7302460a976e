//! The claims that callers of `/v1/acquire` wait for.
//!
//! Each claim has one [task], which outlives the single long polls so that the claim keeps its place between them. A request
//! subscribes to the task's [`Status`].

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hashbrown::HashMap;
use leasehold::remote::wire::Problem;
use leasehold::{ClaimId, Moment, Name, Token};
use leasehold_core::kit::forward::Window;
use tokio::sync::{Notify, watch};

use super::claim_id::second_id;
use crate::sync::lock;

pub(crate) struct Waiters {
    /// Keeps all but a few waiters of each lock away from the engine, in FIFO order.
    pub(crate) window: Window,
    /// By [`second_id`], which stays the same when a claim changes to it.
    pub(crate) tasks: Mutex<HashMap<ClaimId, Arc<Waiter>>>,
}

/// What a claim's task shares with the requests.
pub(crate) struct Waiter {
    pub(crate) name: Name,
    /// Each open request has a receiver.
    pub(crate) status: watch::Sender<Status>,
    /// Signals a new request or a cancellation.
    pub(crate) changed: Notify,
    pub(crate) cancelled: AtomicBool,
    pub(crate) in_backlog: AtomicBool,
}

/// The answer to the latest request for a claim.
#[derive(Clone, Debug)]
pub(crate) enum Status {
    /// There is none yet.
    Pending,
    /// There is none yet, and the request has no time left, so the task must end the wait with a try.
    Trying,
    /// The claim waits, and keeps its place for `place` after `since`, or after its last request ends if that is `None`.
    Queued {
        ahead: usize,
        since: Option<Moment>,
        place: Duration,
    },
    Ended(End),
}

/// How a wait ends.
#[derive(Clone, Debug)]
pub(crate) enum End {
    /// The engine keeps the hold for `ttl` from `sent`.
    Held {
        id: ClaimId,
        token: Token,
        sent: Moment,
        ttl: Duration,
    },
    /// A try has found the lock taken, and the claim is not in the engine's queue.
    Busy,
    /// The wait was cancelled, or no request came in time.
    Withdrawn,
    Failed(Problem),
}

/// An open request's view of its claim.
pub(crate) struct Subscription {
    pub(crate) waiter: Arc<Waiter>,
    pub(crate) status: watch::Receiver<Status>,
}

impl From<leasehold::Error> for End {
    fn from(error: leasehold::Error) -> Self {
        Self::Failed(error.into())
    }
}

impl Waiter {
    pub(crate) fn set_status_unless(&self, new: Status, keeps: impl FnOnce(&Status) -> bool) {
        self.status.send_if_modified(|status| (!keeps(status)).then(|| *status = new).is_some());
    }
}

impl Subscription {
    /// Resolves with the first status that satisfies `wanted`.
    async fn wait_for(&mut self, wanted: impl Fn(&Status) -> bool) -> Status {
        // The sender lives as long as `self.waiter`.
        self.status.wait_for(wanted).await.map_or(Status::Pending, |status| status.clone())
    }

    /// Resolves once the claim is known to be queued, or its wait has ended.
    pub(crate) async fn answered(&mut self) -> Status {
        self.wait_for(|status| !matches!(status, Status::Pending | Status::Trying)).await
    }

    pub(crate) async fn ended(&mut self) -> Status {
        self.wait_for(|status| matches!(status, Status::Ended(_))).await
    }

    /// Has the task end the wait with a try, which keeps the lock if it has just been granted. Only an engine without tries
    /// leaves the claim queued.
    pub(crate) fn give_up(&self) {
        self.waiter.set_status_unless(Status::Trying, |status| matches!(status, Status::Ended(_)));
        self.waiter.changed.notify_one();
    }

    /// Ends the wait. It resolves when the task has no request in flight at the engine, so none can arrive after a `leave`.
    pub(crate) async fn cancel(&mut self) -> Status {
        self.waiter.cancelled.store(true, Ordering::Release);
        self.waiter.changed.notify_one();
        self.ended().await
    }
}

impl Waiters {
    pub(crate) fn new(window: usize) -> Self {
        Self { window: Window::new(window), tasks: Mutex::default() }
    }

    pub(crate) fn has(&self, id: ClaimId) -> bool {
        lock(&self.tasks).contains_key(&second_id(id))
    }

    /// Ends the wait for this claim, if there is one.
    pub(crate) async fn cancel(&self, id: ClaimId) {
        let waiter = lock(&self.tasks).get(&second_id(id)).cloned();
        if let Some(waiter) = waiter {
            Subscription { status: waiter.status.subscribe(), waiter }.cancel().await;
        }
    }

    /// How many waiters of each lock have not joined the engine's queue yet, and so appear in no listing.
    pub(crate) fn backlogs(&self) -> HashMap<Name, usize> {
        let mut backlogs = HashMap::new();
        for waiter in lock(&self.tasks).values().filter(|waiter| waiter.in_backlog.load(Ordering::Relaxed)) {
            *backlogs.entry(waiter.name.clone()).or_default() += 1;
        }
        backlogs
    }
}
