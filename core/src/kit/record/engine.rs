//! The engine: it splits each request by lock, and runs each lock's part as a task.

use std::fmt;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, future, stream};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::command::{Command, by_lock};
use super::queue::{Answers, LockQueue};
use super::queues::LockQueues;
use super::{Store, TakeoverMargin, inspect, watch};
use crate::engine::{ClockKind, Left, Swap, Wakeups};
use crate::examine::Finding;
use crate::job::JobStore;
use crate::kit::Work;
use crate::kit::inbox::Inbox;
use crate::kit::listing::kept_page;
use crate::{
    Claim, ClaimRef, Engine, EngineInfo, Env, Error, ErrorKind, Hints, Leave, ListingHandle, Moment, Name,
    Outcome, Page, Query, Refresh, Reply, Result, Standing,
};

/// The most claims in one request.
const BATCH_MAX: usize = 256;

/// The capabilities that a [`RecordEngine`] has on any store. The caller adds those that depend on the store: its reach, its
/// durability, the range of TTLs, and the condition under which tokens stay monotonic.
pub fn info(engine: &'static str) -> EngineInfo {
    let mut info = EngineInfo::least(engine);
    info.clock = ClockKind::Observed;
    info.wakeups = Wakeups::Poll;
    info.batch_max = BATCH_MAX;
    info.shared = true;
    info.at_least = true;
    info.raise = true;
    info.keeps_dead_claims = true;
    info
}

/// The settings of a [`RecordEngine`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Options {
    /// How often a lock's record is read while claims wait for it.
    pub poll: Duration,
    /// How long a change is retried after conflicts.
    pub timeout: Duration,
    /// When the server's clock expires a claim. It also decides the engine's [validity](TakeoverMargin::validity).
    pub takeover_margin: TakeoverMargin,
    /// Sets [`EngineInfo::strict_timeout`].
    pub strict_timeout: bool,
    /// For a store with slow writes: the average interval between waiters' renewals on one lock, counting all waiters
    /// together. To achieve that in a long queue, each waiter's lifetime is extended by this much per claim in the queue, so
    /// a crashed waiter also takes longer to expire. In addition, clients that do not hold the lock back off after their
    /// first conflict, and pause while a holder's renewal is due. Zero turns all of this off.
    pub write_spacing: Duration,
}

impl Options {
    /// The settings with the default takeover margin, and without write spacing.
    pub fn new(poll: Duration, timeout: Duration) -> Self {
        Self {
            poll,
            timeout,
            takeover_margin: TakeoverMargin::default(),
            strict_timeout: false,
            write_spacing: Duration::ZERO,
        }
    }
}

/// The state that the queues of all locks share.
#[derive(Debug)]
pub(super) struct Context<S> {
    pub(super) store: S,
    pub(super) options: Options,
    pub(super) inbox: Inbox,

    pub(super) env: Env,
}

impl<S: Store> Context<S> {
    /// The current time on the clock that renewal timestamps use, in milliseconds since 1970. This is the local wall clock,
    /// corrected by the server's clock if that is known.
    pub(super) fn hint_millis(&self, now: Moment) -> u64 {
        let wall = self.env.clock.wall_micros();
        self.store.server_clock().map_or(wall, |clock| clock.token_floor(wall, now)) / 1000
    }

    pub(super) fn wall_millis(&self) -> u64 {
        self.env.clock.wall_micros() / 1000
    }

    pub(super) fn new_revision(&self) -> String {
        format!("{:032x}", self.env.rng.next())
    }
}

/// What the engine shares with its tasks.
pub(super) struct Shared<S: Store> {
    pub(super) context: Context<S>,
    queues: LockQueues<S>,
}

impl<S: Store> Shared<S> {
    pub(super) fn queue(&self, name: &Name) -> Arc<LockQueue<S>> {
        self.queues.of(name, self.context.env.now())
    }
}

/// An [`Engine`] that keeps each lock in one record of a [`Store`].
pub struct RecordEngine<S: Store> {
    shared: Arc<Shared<S>>,
    info: EngineInfo,
    spawn: Box<dyn Fn(Work<()>) + Send + Sync>,
}

impl<S: Store> fmt::Debug for RecordEngine<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecordEngine").field("store", self.store()).finish_non_exhaustive()
    }
}

impl<S: Store> RecordEngine<S> {
    /// An engine whose writes run on the current tokio runtime.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn new(store: S, info: EngineInfo, options: Options, env: Env) -> Self {
        let runtime = Handle::current();
        Self::with_spawner(store, info, options, env, move |mut work| {
            // Poll the work once in the caller's task, so that the request is sent without waiting for a runtime worker.
            let _runtime = runtime.enter();
            if work.as_mut().now_or_never().is_none() {
                runtime.spawn(work);
            }
        })
    }

    /// An engine that needs no tokio runtime. `spawn` must run each future to its end, in the background.
    pub fn with_spawner(
        store: S,
        mut info: EngineInfo,
        options: Options,
        env: Env,
        spawn: impl Fn(Work<()>) + Send + Sync + 'static,
    ) -> Self {
        info.validity = options.takeover_margin.validity(&info);
        info.strict_timeout = options.strict_timeout;
        let context = Context { store, options, inbox: Inbox::default(), env };
        Self { shared: Arc::new(Shared { context, queues: LockQueues::new() }), info, spawn: Box::new(spawn) }
    }

    /// The store.
    pub fn store(&self) -> &S {
        &self.shared.context.store
    }

    /// Starts the commands, and returns one answer for each, in their order.
    fn request<T: Send + 'static>(
        &self,
        commands: impl Iterator<Item = Command>,
        convert: fn((Standing, Left)) -> T,
    ) -> Reply<T> {
        let (mut answers, mut accepted) = (Vec::new(), Vec::new());
        for (index, command) in commands.enumerate() {
            match command.claim() {
                Some(claim) if !self.store().fits(&claim.name, [&claim.meta].into_iter()) => {
                    answers.push((index, Err(self.store().too_large(claim))));
                }
                _ => accepted.push((index, command)),
            }
        }
        let (indexes, parts): (Vec<_>, Vec<_>) =
            by_lock(accepted).into_iter().map(|(indexes, commands)| (indexes, self.start(commands))).unzip();
        Reply::new(async move {
            let mut resent = false;
            for (indexes, part) in indexes.into_iter().zip(future::join_all(parts).await) {
                let (part, may_arrive) = part.unwrap_or_else(|error| (Err(shut_down(error)), false));
                resent |= may_arrive;
                match part {
                    Ok(part) => {
                        answers.extend(indexes.into_iter().zip(part.into_iter().map(convert).map(Ok)))
                    }
                    Err(error) => {
                        answers.extend(indexes.into_iter().map(|index| (index, Err(error.clone()))))
                    }
                }
            }
            answers.sort_unstable_by_key(|(index, _)| *index);
            crate::engine::Answers {
                results: answers.into_iter().map(|(_, answer)| answer).collect(),
                resent,
            }
        })
    }

    /// Starts the commands of one lock, which run after all commands submitted earlier. They are applied even if the
    /// returned future is dropped.
    fn start(
        &self,
        commands: Vec<Command>,
    ) -> impl Future<Output = Result<Answers, oneshot::error::RecvError>> + use<S> {
        let (shared, queue) = (self.shared.clone(), self.shared.queue(commands[0].name()));
        let answers = queue.submit(commands);
        let (sender, flushed) = oneshot::channel();
        (self.spawn)(Box::pin(async move {
            // The caller may have dropped its future.
            let _ = sender.send(AssertUnwindSafe(queue.flush(&shared.context)).catch_unwind().await);
        }));
        async move {
            flushed.await?.unwrap_or_else(|panic| resume_unwind(panic));
            answers.await
        }
    }
}

fn shut_down(_: oneshot::error::RecvError) -> Error {
    Error::new(ErrorKind::Closed, "request", "the tokio runtime in which the engine was opened has shut down")
        .with_outcome(Outcome::Unknown)
}

impl<S: Store> Engine for RecordEngine<S> {
    fn info(&self) -> &EngineInfo {
        &self.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.request(claims.iter().cloned().map(Command::Join), |(standing, _)| standing)
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.request(claims.iter().cloned().map(Command::Try), |(standing, _)| standing)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.request(claims.iter().cloned().map(Command::Refresh), |(standing, _)| standing)
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.request(claims.iter().cloned().map(Command::Leave), |(_, left)| left)
    }

    /// While the returned stream is being polled, it reads the lock's record periodically, unless the store's watch is open.
    fn watch(&self, claim: &ClaimRef) -> Hints {
        let (shared, queue) = (self.shared.clone(), self.shared.queue(&claim.name));
        let hints = shared.context.inbox.watch(claim.id);
        let subscription = watch::subscribe(&shared, &queue, &self.spawn);
        let polls = stream::unfold(shared.context.env.now() + shared.context.options.poll, move |at| {
            let (shared, queue, _kept) = (shared.clone(), queue.clone(), &subscription);
            async move {
                shared.context.env.clock.sleep_until(at).await;
                Some((None, queue.poll(&shared.context).await))
            }
        });
        Box::pin(stream::select(hints.map(Some), polls).filter_map(future::ready))
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        let (shared, handle) = (self.shared.clone(), handle.cloned());
        Box::pin(async move {
            kept_page(handle.as_ref(), &shared, query, |query| inspect::page(&shared, query)).await
        })
    }

    fn explain_busy(&self, name: &Name) -> Work<Option<String>> {
        let (shared, name) = (self.shared.clone(), name.clone());
        Box::pin(async move { inspect::explain_busy(&shared, &name).await })
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        let shared = self.shared.clone();
        Box::pin(async move { shared.context.store.setting(change).await })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        self.store().jobs()
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let shared = self.shared.clone();
        Box::pin(async move { shared.context.store.examine().await })
    }

    crate::without!(times_left, alarms, lifeline, gone_reason, name_warning, router, close_files);
}
