//! A server with a limited capacity. It executes one request at a time in the order of arrival, including those that their clients
//! no longer wait for, and each claim in a request costs more the longer its queue is.

use std::any::TypeId;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::ListingHandle;
use leasehold_core::engine::Left;
use leasehold_core::kit::Work;
use leasehold_core::kit::inbox::Inbox;
use leasehold_core::ledger::Ledger;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{
    Batch, Claim, ClaimRef, Engine, EngineInfo, Hint, Hints, Leave, Moment, Name, Page, Query, Refresh,
    Reply, Result, Standing,
};
use tokio::sync::oneshot;

use crate::dice::Dice;
use crate::executor::{Executor, True, nanos};

/// The server's time for one claim of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cost {
    pub(super) base: Duration,
    /// For each claim in the same queue.
    pub(super) per_row: Duration,
}

/// A further delay of answers, which uses none of the server's capacity.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Lag {
    pub(super) all: Duration,
    /// Each answer gets a random part of this.
    pub(super) jitter: Duration,
    /// For joins and tries, but not for releases.
    pub(super) commit: Duration,
    /// For the names that end in `0`.
    pub(super) shard: Duration,
}

/// Clones share the server.
#[derive(Clone, Debug)]
pub(super) struct SlowServer {
    executor: Executor,
    info: Arc<EngineInfo>,
    cost: Cost,
    /// The network's delay in one direction.
    pub(super) delay: Duration,
    /// A further delay for joins, which lets other requests overtake them.
    pub(super) join_delay: Duration,
    /// Whether it answers a try as the trait's default does.
    pub(super) queues_tries: bool,
    /// Whether requests for this lock are answered. It simulates a failed shard.
    pub(super) is_reachable: fn(&Name) -> bool,
    inbox: Inbox,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    ledger: Ledger,
    /// When it will have executed all requests that have arrived.
    busy_until: True,
    requests: u64,
    lag: Lag,
    dice: Dice,
}

impl SlowServer {
    pub(super) fn new(executor: &Executor, cost: Cost, window: usize) -> Self {
        let mut info = EngineInfo::least("slow");
        (info.shared, info.batch_max, info.window) = (true, 128, window);
        let state = State {
            ledger: Ledger::new(1),
            busy_until: 0,
            requests: 0,
            lag: Lag::default(),
            dice: Dice::new(0, 4),
        };
        let (executor, inbox) = (executor.clone(), Inbox::default());
        let delay = Duration::from_micros(200);
        Self {
            executor,
            info: Arc::new(info),
            cost,
            delay,
            join_delay: Duration::ZERO,
            queues_tries: false,
            is_reachable: |_| true,
            inbox,
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Executes nothing for this long. Requests keep arriving.
    pub(super) fn stall(&self, span: Duration) {
        let mut state = self.state.lock().unpoisoned();
        state.busy_until = state.busy_until.max(self.executor.now()) + nanos(span);
    }

    #[cfg(test)]
    pub(super) fn set_lag(&self, lag: Lag) {
        self.state.lock().unpoisoned().lag = lag;
    }

    #[cfg(test)]
    pub(super) fn set_min_in_flight(&mut self, floor: usize) {
        Arc::make_mut(&mut self.info).min_in_flight = floor;
    }

    /// The number of requests so far.
    #[cfg(test)]
    pub(super) fn requests(&self) -> u64 {
        self.state.lock().unpoisoned().requests
    }

    /// The number of live claims in a queue.
    pub(super) fn queue_length(&self, name: &Name) -> usize {
        let (state, now) = (self.state.lock().unpoisoned(), Moment::from_nanos(self.executor.now()));
        state
            .ledger
            .queue(name)
            .map_or(0, |queue| queue.entries().filter(|entry| entry.deadline > now).count())
    }

    fn page(&self, query: &Query) -> Page {
        self.state.lock().unpoisoned().ledger.inspect(Moment::from_nanos(self.executor.now()), query)
    }

    fn request<A: Clone + Send + 'static, T: Send + 'static>(
        &self,
        items: &[A],
        name: fn(&A) -> &Name,
        apply: fn(&mut Ledger, Moment, &A) -> T,
    ) -> Reply<T> {
        if !items.iter().map(name).all(self.is_reachable) {
            return Reply::later(std::future::pending());
        }
        let cost = |same: &[A]| {
            let rows = self.queue_length(name(&same[0])) as u32;
            (self.cost.base + self.cost.per_row * rows) * same.len() as u32
        };
        let cost: Duration = items.chunk_by(|a, b| name(a) == name(b)).map(cost).sum();
        let mut state = self.state.lock().unpoisoned();
        state.requests += 1;
        state.busy_until = state.busy_until.max(self.executor.now() + nanos(self.delay)) + nanos(cost);
        let Lag { all, jitter, commit, shard } = state.lag;
        let is_join = TypeId::of::<A>() == TypeId::of::<Claim>();
        let is_on_shard = items.iter().any(|item| name(item).as_str().ends_with('0'));
        let lag = nanos(all + commit * is_join.into() + shard * is_on_shard.into())
            + state.dice.below(nanos(jitter) + 1);
        let (server, items, (sender, receiver)) = (self.clone(), items.to_vec(), oneshot::channel());
        self.executor.at(state.busy_until, move || {
            let now = server.executor.now();
            let ledger = &mut server.state.lock().unpoisoned().ledger;
            let answers: Batch<_> =
                items.iter().map(|item| Ok(apply(ledger, Moment::from_nanos(now), item))).collect();
            let (inbox, granted) = (server.inbox.clone(), ledger.hand_overs().collect::<Vec<_>>());
            server.executor.at(now + nanos(server.delay) + lag, move || {
                drop(sender.send(answers));
                for grant in granted {
                    inbox.deliver(grant.id, Hint::Held(grant.token));
                }
            });
        });
        Reply::later(async move { receiver.await.unwrap_or_default() })
    }
}

impl Engine for SlowServer {
    fn info(&self) -> &EngineInfo {
        &self.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        if self.join_delay.is_zero() {
            return self.request(claims, |claim| &claim.name, Ledger::join);
        }
        let (server, claims, (sender, receiver)) = (self.clone(), claims.to_vec(), oneshot::channel());
        self.executor.spawn(0, async move {
            server.executor.sleep(server.join_delay).await;
            drop(sender.send(server.request(&claims, |claim| &claim.name, Ledger::join).await));
        });
        Reply::later(async move { receiver.await.unwrap_or_default() })
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.request(
            claims,
            |claim| &claim.name,
            if self.queues_tries { Ledger::join } else { Ledger::try_claim },
        )
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.request(claims, |ask| &ask.claim.name, Ledger::refresh)
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.request(claims, |ask| &ask.claim.name, Ledger::leave)
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        self.inbox.watch(claim.id)
    }

    fn inspect(&self, query: Query, _: Option<&ListingHandle>) -> Work<Result<Page>> {
        Box::pin(std::future::ready(Ok(self.page(&query))))
    }

    leasehold_core::without! {
        times_left, alarms, lifeline, gone_reason, explain_busy, name_warning, router, setting, jobs, examine,
        close_files
    }
}
