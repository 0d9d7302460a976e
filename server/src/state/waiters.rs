//! The claims that callers of `/v1/acquire` wait for.
//!
//! Each claim has one task, which `queue::wait` runs. The task outlives the individual long polls, so that the claim keeps its
//! position in the queue between them. Each request subscribes to the task's [`Status`].

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hashbrown::HashMap;
use leasehold::remote::wire::Problem;
use leasehold::{ClaimId, ClaimView, Meta, Moment, Name, Token};
use leasehold_core::kit::forward::Window;
use leasehold_core::sync::Unpoisoned;
use tokio::sync::{Notify, watch};

use super::claim_id::second_id;

pub(crate) struct Waiters {
    /// Lets only a few waiters of each lock join the engine's queue at a time. The others wait in this replica's *backlog*, in
    /// FIFO order.
    pub(crate) window: Window,
    /// The running tasks. The key is the claim's [`second_id`], so that an entry is still found after the claim has switched from
    /// its first id to its second.
    pub(crate) tasks: Mutex<HashMap<ClaimId, Arc<Waiter>>>,
}

/// What a claim's task shares with the requests.
pub(crate) struct Waiter {
    pub(crate) name: Name,
    pub(crate) id: ClaimId,
    pub(crate) weight: u32,
    pub(crate) meta: Meta,
    /// When its first request arrived.
    pub(crate) since: Moment,
    /// Publishes the claim's status. Each open request for the claim has a receiver.
    pub(crate) status: watch::Sender<Status>,
    /// Wakes the task when a new request arrives, a request gives up, or the wait is cancelled.
    pub(crate) changed: Notify,
    pub(crate) cancelled: AtomicBool,
    pub(crate) in_backlog: AtomicBool,
}

/// The task's reply to the latest request for its claim.
#[derive(Clone, Debug)]
pub(crate) enum Status {
    /// The task has not replied yet.
    Pending,
    /// The task has not replied yet, and the request has no time left. The task must end the wait with a try.
    Trying,
    /// The claim is waiting, and keeps its position for `ttl` after `since`. In the backlog, `since` is `None`, and `ttl` counts
    /// from the end of the claim's last request.
    Queued {
        ahead: usize,
        since: Option<Moment>,
        ttl: Duration,
    },
    Ended(End),
}

/// How a wait ends.
#[derive(Clone, Debug)]
pub(crate) enum End {
    /// The claim holds the lock. The engine keeps the hold for `ttl`, counted from `sent`, when the request to the engine was
    /// sent.
    Held {
        id: ClaimId,
        token: Token,
        sent: Moment,
        ttl: Duration,
    },
    /// A try has found the lock taken, and the claim is not in the engine's queue.
    Busy,
    /// The wait was cancelled, or the owner did not repeat its request in time.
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
        // `wait_for` cannot fail, because the sender lives as long as `self.waiter`.
        self.status.wait_for(wanted).await.map_or(Status::Pending, |status| status.clone())
    }

    /// Resolves once the claim is known to be queued, or its wait has ended.
    pub(crate) async fn answered(&mut self) -> Status {
        self.wait_for(|status| !matches!(status, Status::Pending | Status::Trying)).await
    }

    pub(crate) async fn ended(&mut self) -> Status {
        self.wait_for(|status| matches!(status, Status::Ended(_))).await
    }

    /// Tells the task to end the wait with a try, so that the caller keeps the lock if it has just been granted. The claim stays
    /// queued only if the engine does not support tries.
    pub(crate) fn give_up(&self) {
        self.waiter.set_status_unless(Status::Trying, |status| matches!(status, Status::Ended(_)));
        self.waiter.changed.notify_one();
    }

    /// Cancels the wait. Resolves once the task has no request in flight to the engine, so that none of its requests can arrive
    /// after the caller's `leave`.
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
        self.tasks.lock().unpoisoned().contains_key(&second_id(id))
    }

    /// [Cancels](Subscription::cancel) the wait for this claim, if there is one.
    pub(crate) async fn cancel(&self, id: ClaimId) {
        let waiter = self.tasks.lock().unpoisoned().get(&second_id(id)).cloned();
        if let Some(waiter) = waiter {
            Subscription { status: waiter.status.subscribe(), waiter }.cancel().await;
        }
    }

    /// The waiters in the backlog of one lock, in order.
    pub(crate) fn backlog(&self, name: &Name, now: Moment) -> Vec<ClaimView> {
        let is_wanted =
            |waiter: &&Arc<Waiter>| waiter.name == *name && waiter.in_backlog.load(Ordering::Relaxed);
        let mut waiters: Vec<_> =
            self.tasks.lock().unpoisoned().values().filter(is_wanted).cloned().collect();
        waiters.sort_by_key(|waiter| waiter.since);
        let view = |waiter: Arc<Waiter>| ClaimView {
            id: waiter.id,
            weight: waiter.weight,
            token: None,
            age: now.since(waiter.since),
            ttl_left: Duration::ZERO,
            revoked: false,
            minimum_hold: false,
            is_overdue: false,
            meta: waiter.meta.clone(),
        };
        waiters.into_iter().map(view).collect()
    }

    /// How many waiters of each lock have not joined the engine's queue yet, and so appear in no listing.
    pub(crate) fn backlogs(&self) -> HashMap<Name, usize> {
        let mut backlogs = HashMap::new();
        for waiter in
            self.tasks.lock().unpoisoned().values().filter(|waiter| waiter.in_backlog.load(Ordering::Relaxed))
        {
            *backlogs.entry(waiter.name.clone()).or_default() += 1;
        }
        backlogs
    }
}
