//! A node with injectable faults.

use std::slice;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::FutureExt;
use leasehold_core::ListingHandle;
use leasehold_core::engine::{Alarms, Left};
use leasehold_core::kit::Work;
use leasehold_core::mark::Mark;
use leasehold_core::*;
use tokio::task::coop;

use super::claim;

/// What a node does with requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    Healthy,
    /// The node refuses connections.
    Down,
    /// The lookup of the node's name outlasts each request.
    SlowDns,
    /// Requests do not arrive, and no answer comes.
    CutOff,
    /// Requests arrive, and no answer comes.
    Mute,
    /// Replies consume tokio's cooperative budget, as reads from a socket do.
    Cooperative,
    /// Another client raises the node's token counter above the proposed token just before each join.
    Overtaken,
    /// Joins and renewals apply only on the second poll of their reply, as when Redis must reload a script.
    SecondPoll,
    /// The node applies a leave only when its reply is polled for the second time.
    SlowToLeave,
}

/// A memory engine behind an injectable fault.
#[derive(Debug)]
pub(super) struct FaultyNode {
    pub(super) memory: Mutex<Memory>,
    pub(super) fault: Mutex<Fault>,
    /// The number of `leave` requests received.
    pub(super) leaves: AtomicUsize,
    pub(super) tries: AtomicUsize,
}

impl FaultyNode {
    pub(super) fn memory(&self) -> Memory {
        self.memory.lock().unwrap().clone()
    }

    fn reply<T: Send + 'static>(&self, items: usize, call: impl FnOnce(Memory) -> Reply<T>) -> Reply<T> {
        match *self.fault.lock().unwrap() {
            Fault::Healthy | Fault::Overtaken | Fault::SlowToLeave => call(self.memory()),
            Fault::SecondPoll => {
                let answer = call(self.memory());
                Reply::later(tokio::task::yield_now().then(|()| answer))
            }
            Fault::Down => {
                let down = || Err(Error::new(ErrorKind::Unavailable, "request", "connection refused"));
                Reply::ready((0..items).map(|_| down()).collect())
            }
            Fault::SlowDns => Reply::ready((0..items).map(|_| Err(slow_dns())).collect()),
            Fault::CutOff => Reply::later(std::future::pending()),
            Fault::Mute => {
                drop(call(self.memory()).now_or_never());
                Reply::later(std::future::pending())
            }
            Fault::Cooperative => {
                let answer = call(self.memory());
                let mut asked = 0;
                let budget = std::future::poll_fn(move |cx| {
                    asked += 1;
                    assert!(asked < 100, "it is asked again and again in one turn");
                    coop::poll_proceed(cx).map(|progress| progress.made_progress())
                });
                Reply::later(budget.then(|()| answer))
            }
        }
    }
}

fn slow_dns() -> Error {
    Error::new(ErrorKind::Unavailable, "connect", "no answer").with_mark(Mark::SlowDns)
}

impl Engine for FaultyNode {
    fn info(&self) -> &EngineInfo {
        // Leaked, because the engine behind the mutex can be replaced.
        Box::leak(Box::new(self.memory().info().clone()))
    }
    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        if *self.fault.lock().unwrap() == Fault::Overtaken {
            let raise = claims[0].raise.and_then(|token| Token::new(token.get() + 1));
            let other = Claim { name: Name::new("other").unwrap(), capacity: 1, raise, ..claim(8) };
            drop(self.memory().join(slice::from_ref(&other)).now_or_never());
            drop(self.memory().leave(&[Leave { claim: other.key(), manner: Manner::Evict }]).now_or_never());
        }
        if *self.fault.lock().unwrap() == Fault::SecondPoll {
            let (memory, claims) = (self.memory(), Batch::from(claims));
            return Reply::later(tokio::task::yield_now().then(move |()| memory.join(&claims)));
        }
        self.reply(claims.len(), |memory| memory.join(claims))
    }
    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.tries.fetch_add(1, Ordering::Relaxed);
        self.reply(claims.len(), |memory| memory.try_claim(claims))
    }
    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        if *self.fault.lock().unwrap() == Fault::SecondPoll {
            let (memory, claims) = (self.memory(), Batch::from(claims));
            return Reply::later(tokio::task::yield_now().then(move |()| memory.refresh(&claims)));
        }
        self.reply(claims.len(), |memory| memory.refresh(claims))
    }
    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.leaves.fetch_add(1, Ordering::Relaxed);
        if *self.fault.lock().unwrap() == Fault::SlowToLeave {
            let (memory, claims) = (self.memory(), Batch::from(claims));
            return Reply::later(tokio::task::yield_now().then(move |()| memory.leave(&claims)));
        }
        if *self.fault.lock().unwrap() == Fault::Healthy {
            // Like the Redis engine, send the request only when its reply is polled.
            let (memory, claims) = (self.memory(), Batch::from(claims));
            return Reply::later(async move { memory.leave(&claims).await });
        }
        self.reply(claims.len(), |memory| memory.leave(claims))
    }
    fn watch(&self, claim: &ClaimRef) -> Hints {
        self.memory().watch(claim)
    }
    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        if *self.fault.lock().unwrap() == Fault::CutOff {
            return Box::pin(std::future::pending());
        }
        if *self.fault.lock().unwrap() == Fault::SlowDns {
            return Box::pin(std::future::ready(Err(slow_dns())));
        }
        self.memory().inspect(query, handle)
    }
    fn alarms(&self) -> Alarms {
        self.memory().alarms()
    }
    fn lifeline(&self) -> Option<std::os::fd::BorrowedFd<'_>> {
        None
    }

    leasehold_core::without! {
        times_left, gone_reason, explain_busy, name_warning, router, setting, jobs, examine, close_files
    }
}
