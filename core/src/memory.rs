//! The memory engine: a [`Ledger`] behind a mutex.
//!
//! It serves one process. Each call completes synchronously and returns a ready future.

use std::sync::{Arc, LazyLock, Mutex};
use std::task::Waker;
use std::time::Duration;

use smallvec::SmallVec;

use crate::claim::{Claim, ClaimRef, Leave, Refresh};
use crate::clock::Env;
use crate::engine::{
    Batch, ClockKind, Durability, Engine, EngineInfo, Hint, Hints, Left, ListingHandle, Page, Query, Reach,
    Reply, Standing, Swap, TokensRise, Validity, Wakeups,
};
use crate::error::Result;
use crate::job::{JobStore, MemoryJobs};
use crate::kit::inbox::{Inbox, State};
use crate::kit::listing::kept_page;
use crate::ledger::{Ledger, QUEUE_CLAIMS_MAX};
use crate::sync::Unpoisoned;
use crate::util::Work;

/// Locks between the tasks and threads of one process.
///
/// Clones share their queues. Tokens start at the wall clock in microseconds, so those of the next run of the
/// program are higher as long as the clock has not gone back meanwhile.
#[derive(Clone, Debug)]
pub struct Memory {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// The ledger shares the inbox's mutex, so the request that causes a handoff also delivers its hint.
    inbox: Inbox<Ledger>,
    env: Env,
    setting: Mutex<Option<String>>,
    jobs: Arc<MemoryJobs>,
}

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = EngineInfo::least("memory");
    info.reach = Reach::Process;
    info.durability = Durability::Volatile;
    info.clock = ClockKind::ServerBoot;
    info.wakeups = Wakeups::Push;
    info.validity = Validity::Proven;
    info.ttl_min = Duration::from_millis(10);
    info.batch_max = 1024;
    info.window = QUEUE_CLAIMS_MAX;
    info.shared = true;
    info.at_least = true;
    info.reservation_max = crate::claim::RESERVATION_MAX;
    info.raise = true;
    info.tokens_rise = TokensRise::ClockAhead;
    info
});

impl Memory {
    /// An empty engine.
    pub fn new(env: Env) -> Self {
        let inbox = Inbox::with_extra(Ledger::new(env.clock.wall_micros()));
        Self { shared: Arc::new(Shared { inbox, env, setting: Mutex::default(), jobs: Arc::default() }) }
    }

    /// Applies a batch and notifies the claims that it grants.
    fn apply<T, A>(&self, items: &[A], mut step: impl FnMut(&mut Ledger, &A) -> T) -> Reply<T> {
        let mut woken = SmallVec::<[Waker; 1]>::new();
        let mut state = self.shared.inbox.lock();
        let State { slots, extra: ledger } = &mut *state;
        let results = match items {
            // Fast path: nearly every batch has one item.
            [item] => Batch::from_buf([Ok(step(ledger, item))]),
            _ => items.iter().map(|item| Ok(step(ledger, item))).collect(),
        };
        for hand_over in ledger.hand_overs() {
            if let Some(waker) = slots.put(hand_over.id, Hint::Held(hand_over.token)) {
                woken.push(waker);
            }
        }
        drop(state);
        for waker in woken {
            waker.wake();
        }
        Reply::ready(results)
    }
}

impl Engine for Memory {
    fn info(&self) -> &EngineInfo {
        &INFO
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        let now = self.shared.env.now();
        self.apply(claims, |ledger, claim| ledger.join(now, claim))
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        let now = self.shared.env.now();
        self.apply(claims, |ledger, claim| ledger.try_claim(now, claim))
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        let now = self.shared.env.now();
        self.apply(claims, |ledger, ask| ledger.refresh(now, ask))
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        let now = self.shared.env.now();
        self.apply(claims, |ledger, ask| ledger.leave(now, ask))
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        self.shared.inbox.watch(claim.id)
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        let read = |shared: &Shared, query| Ok(shared.inbox.lock().extra.inspect(shared.env.now(), &query));
        let Some(handle) = handle.cloned() else {
            return Box::pin(std::future::ready(read(&self.shared, query)));
        };
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            kept_page(Some(&handle), &shared, query, |query| std::future::ready(read(&shared, query))).await
        })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(self.shared.jobs.clone())
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        let mut setting = self.shared.setting.lock().unpoisoned();
        if let Some(change) = change.filter(|change| change.expected == *setting) {
            *setting = Some(change.new);
        }
        Box::pin(std::future::ready(Ok(setting.clone())))
    }

    crate::without!(
        times_left,
        alarms,
        lifeline,
        gone_reason,
        explain_busy,
        name_warning,
        router,
        examine,
        close_files
    );
}
