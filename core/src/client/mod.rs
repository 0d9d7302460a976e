//! The client: it owns claims, renews them, and removes each one when its caller no longer wants it.
//!
//! Applications use [`Client`] and its [`Builder`]. The [`Driver`] is the client's one background task.

// These modules run in the caller's task:
// - `request` validates what a caller asks for.
// - `acquire` loops over claims until one is granted. Its steps are `admission`, `join`, `wait`, `retry` and `takeover`.
// - `release` ends a hold and waits for the engine; `leave` ends a claim without waiting.
// - `reserved` renews a reservation, which is not in the registry unless work runs under it.
// - `drain` waits for the held locks before a shutdown.
// These run in the background:
// - `driver` renews claims and completes their removal; `send` has its requests; `runtime` keeps it running when tasks block.
// - `removals` retries failed withdrawals, and evicts the claims whose `join` may still arrive.
// These are shared by both:
// - `hold` is one claim and its deadline; `registry` orders all of them by due time.
// - `rules` contains the decisions that safety depends on.
// - `report` calls the observers.
// - `lanes` gives each engine behind a router its own inner client, called a lane.
mod acquire;
pub(crate) mod admission;
pub(crate) mod ancestors;
mod builder;
mod drain;
mod driver;
pub(crate) mod hold;
mod join;
mod lanes;
mod leave;
mod registry;
mod release;
pub(crate) mod removals;
mod report;
mod request;
mod reserved;
mod retry;
pub mod rules;
mod runtime;
mod send;
mod takeover;
mod wait;

use std::collections::HashSet;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::runtime::{EnterGuard, Handle};
use tokio::sync::watch;

use crate::claim::{ClaimRef, Leave, Manner};
use crate::clock::{Clock, Env, Moment};
use crate::engine::{Batch, Engine, EngineInfo, Guarantee, ListingHandle, Page, Query, Reach, Reply};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::listing::warn_if_incomplete;
use crate::lock::pool_order::RecentMembers;
use crate::observe::Observer;
use crate::testing::Faults;
use crate::util::releases::Releases;

pub(crate) use acquire::{Progress, Started};
use admission::gate::Gate;
use admission::lookahead::Lookahead;
use admission::scheduler::Kind;
use admission::window::Window;
pub use builder::{Builder, Open};
pub use driver::Driver;
use hold::{End, Phase, Releaser};
use registry::{Registry, Task};
#[doc(hidden)]
pub use request::FENCED_OPTION;
pub(crate) use request::{Request, Terms, Timeout};
#[doc(hidden)]
pub use reserved::FINISH_AFTER;
pub(crate) use retry::SHORT_TIMEOUT;
use rules::Rules;
use runtime::FreeWorker;
use send::Unsent;

/// The default TTL: how long a hold lasts after each renewal.
pub const TTL_DEFAULT: Duration = Duration::from_secs(30);

/// A connection to one engine. It creates locks and renews their claims. Clones are cheap and share all state.
///
/// A lock is released when its guard is dropped or [`shutdown`](Self::shutdown) is called. If the process dies, the
/// lock expires with its TTL, or sooner on engines that detect the death.
///
/// # Before `main` returns
/// A dropped guard is released in the background, which stops with the runtime. Await [`shutdown`](Self::shutdown) or
/// [`Guard::release`](crate::Guard::release) first, or the lock may stay taken until its TTL ends.
///
/// # Fork
/// A client belongs to the process that connected. In a forked child its guards are invalid, dropping them releases nothing,
/// and requests fail with [`ErrorKind::Closed`]. Connect again in the child.
#[derive(Clone)]
pub struct Client {
    handle: Arc<ClientHandle>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Shared { info, owner, ttl, .. } = self.shared();
        f.debug_struct("Client")
            .field("engine", &info.engine)
            .field("owner", owner)
            .field("ttl", ttl)
            .finish_non_exhaustive()
    }
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) info: EngineInfo,
    pub(crate) env: Env,
    pub(crate) rules: Rules,
    pub(crate) owner: Arc<str>,
    pub(crate) ttl: Duration,
    /// The driver's runtime, which engines may need.
    runtime: OnceLock<Handle>,
    pub(crate) registry: Registry,
    /// The releases and withdrawals that the driver has not finished.
    releases: Releases,
    window: Arc<Window>,
    gate: Arc<Gate<Unsent>>,
    pub(crate) lookahead: Lookahead,
    pub(crate) recent_members: RecentMembers,
    observers: Box<[Arc<dyn Observer>]>,
    /// The latest warning about a claim that seems to belong to a crashed client. It is kept to suppress repeats.
    last_warning: Mutex<String>,
    /// The engine's warnings that the observers have received.
    warned: Mutex<HashSet<String>>,
    /// Whether [`Client::shutdown_when_idle`] has been called.
    pub(crate) is_draining: watch::Sender<bool>,
    faults: Option<Faults>,
    /// Distinguishes the process that connected from its forked children.
    process: forkguard::Guard,
}

/// Notifies the driver when the last clone of the client is dropped. Guards and leases each contain a clone.
#[derive(Debug)]
struct ClientHandle {
    shared: Arc<Shared>,
    /// One inner client for each engine behind a router. Empty if the engine is not a router.
    lanes: Box<[Client]>,
}

impl Drop for ClientHandle {
    fn drop(&mut self) {
        if self.shared.is_forked() {
            // Leak the state, because dropping the engine would close sessions and files that the parent process uses.
            return std::mem::forget(Arc::clone(&self.shared));
        }
        self.shared.registry.abandon();
    }
}

impl Client {
    /// Starts building a client of this engine.
    pub fn builder(engine: impl Engine) -> Builder {
        Self::builder_dyn(Arc::new(engine))
    }

    /// Like [`builder`](Self::builder), for an engine in an `Arc`.
    pub fn builder_dyn(engine: Arc<dyn Engine>) -> Builder {
        Builder::new(engine)
    }

    /// A client with default settings, its driver spawned on the current tokio runtime.
    ///
    /// # Errors
    /// As [`Builder::spawn`].
    pub fn new(engine: impl Engine) -> Result<Self> {
        Self::builder(engine).spawn()
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.handle.shared
    }

    pub(crate) fn downgrade(&self) -> Weak<Shared> {
        Arc::downgrade(&self.handle.shared)
    }

    /// The faults that a test applies to this client's calls.
    pub(crate) fn faults(&self) -> Option<&Faults> {
        self.shared().faults.as_ref()
    }

    /// What the engine can do and what it guarantees. With routes, these are the guarantees that all routes give; see
    /// [`route`](Self::route) for one name.
    pub fn info(&self) -> &EngineInfo {
        &self.shared().info
    }

    /// The engine itself.
    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.shared().engine
    }

    /// The label that `inspect` shows for this client's claims; see [`Builder::owner`].
    pub fn owner(&self) -> &str {
        &self.shared().owner
    }

    /// The clock that deadlines are on.
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.shared().env.clock
    }

    /// Checks that the engine gives these guarantees.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`], which names the first missing guarantee and what the engine offers instead.
    pub fn require(&self, guarantees: impl IntoIterator<Item = Guarantee>) -> Result<()> {
        let guarantees: Vec<_> = guarantees.into_iter().collect();
        match guarantees.iter().find_map(|&g| self.shared().info.lacks(g)) {
            Some(why) => Err(Error::new(ErrorKind::Unsupported, "require", why)),
            None => self.engine().router().map_or(Ok(()), |router| router.require(&guarantees)),
        }
    }

    /// Lists the holders and waiters of the locks that match `query`. Some waiters may be missing, because each client sends
    /// at most a [window](EngineInfo::window) of its waiters to the engine.
    ///
    /// # Errors
    /// The engine's error.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn inspect(&self, query: Query) -> Result<Page> {
        self.page(query, None).await
    }

    /// Like [`inspect`](Self::inspect), for a listing of several pages. Pass the same [`ListingHandle`] for all its pages.
    /// Without a handle, some engines scan all their keys again for each page.
    ///
    /// # Errors
    /// The engine's error. The same page can then be requested again.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn inspect_with(&self, query: Query, handle: &ListingHandle) -> Result<Page> {
        self.page(query, Some(handle)).await
    }

    async fn page(&self, query: Query, handle: Option<&ListingHandle>) -> Result<Page> {
        let page = self.call("inspect", async { self.engine().inspect(query, handle).await }).await?;
        warn_if_incomplete(page.incomplete, handle);
        Ok(page)
    }

    /// Runs a request that concerns no claim. The caller's task polls it, inside the context of the driver's runtime.
    pub(crate) async fn call<T>(
        &self,
        operation: &'static str,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let shared = self.shared();
        let (_request, mut request) = (shared.request(operation)?, pin!(request));
        poll_fn(|cx| {
            let _runtime = shared.enter_runtime();
            request.as_mut().poll(cx)
        })
        .await
    }

    /// Ends any client's claim: safely with [`Manner::Revoke`], or at once with [`Manner::Evict`]. On engines with
    /// [`own_queues`](EngineInfo::own_queues), evicting [another client's claim](crate::engine::ClaimView::is_foreign)
    /// ends the session that holds it, with all of that session's locks.
    ///
    /// # Errors
    /// The engine's error. A claim that no longer exists is not an error.
    ///
    /// # Fencing
    /// An evicted holder may consider its lease valid until its own deadline. First raise the storage's fencing mark above
    /// that holder's token.
    ///
    /// # Cancel safety
    /// If the future is dropped, the claim may or may not have ended. Calling this again is harmless.
    pub async fn unlock(&self, claim: ClaimRef, manner: Manner) -> Result<()> {
        let _request = self.shared().request("unlock")?;
        let mut call = self.shared().engine.leave(&[Leave { claim, manner }]);
        let mut answers = self.shared().await_reply(&mut call).await;
        answers.pop().unwrap_or_else(|| Err(no_answer("unlock"))).map(drop)
    }

    /// Closes the client. It refuses new requests, withdraws every pending claim, releases the locks of all guards, and waits up to
    /// `timeout` for the engine to confirm that. Those guards are lost; [`shutdown_when_idle`](Self::shutdown_when_idle) waits for
    /// them instead. A closure that runs under a lock, as with [`run`](crate::Mutex::run), keeps that lock until it ends.
    ///
    /// The engine stays open, because other clients may share it. Before deleting a SQLite database, await [`Engine::close_files`].
    ///
    /// # Errors
    /// [`ErrorKind::Busy`] if such a closure is still running after `timeout`.
    /// [`ErrorKind::Unavailable`] with an unknown outcome if a release was not confirmed in time; that claim expires
    /// with its TTL. The error comes at once if the runtime that renewed the locks has ended.
    ///
    /// # Cancel safety
    /// If the future is dropped, the client stays closed and its driver continues the releases.
    pub async fn shutdown(&self, timeout: Duration) -> Result<()> {
        let shared = self.shared();
        let _request = shared.request("shutdown")?;
        let now = shared.env.now();
        let lanes = || self.with_lanes().map(Self::shared);
        shared.is_draining.send_replace(true);
        lanes().for_each(|lane| lane.close(now));
        let all_left = shared.env.clock.in_time(now + timeout, join_all(lanes().map(Shared::all_left))).await;
        let held = || lanes().flat_map(|lane| lane.registry.held(shared.env.now()));
        if let Some(hold) = held().find(|hold| !hold.assign(Releaser::Shutdown)) {
            let message = format!(
                "work is still running under a lock after {timeout:?}; stop the work first, or wait longer"
            );
            return Err(Error::new(ErrorKind::Busy, "shutdown", message).with("lock", &hold.key().name));
        }
        if let Some(router) = shared.engine.router() {
            shared.env.clock.in_time(now + timeout, router.close()).await;
        }
        if all_left.is_some_and(|left| !left.contains(&false)) {
            return Ok(());
        }
        let left: usize = lanes().map(|lane| lane.registry.outstanding()).sum();
        let message =
            format!("not all claims were confirmed to be released; {left} are left to end with their TTL");
        Err(Error::new(ErrorKind::Unavailable, "shutdown", message).with_outcome(Outcome::Unknown))
    }
}

pub(crate) fn closed() -> Error {
    Error::new(
        ErrorKind::Closed,
        "lock",
        "the client has been shut down, or the runtime that renewed its locks has ended",
    )
}

fn unanswered(operation: &'static str) -> Error {
    Error::new(ErrorKind::Unavailable, operation, "the engine did not answer in time")
        .with_outcome(Outcome::Unknown)
}

fn no_answer(operation: &'static str) -> Error {
    Error::new(ErrorKind::Unexpected, operation, "the engine returned fewer answers than it was asked for")
        .with_outcome(Outcome::Unknown)
}

impl Shared {
    /// Whether this is a copy of the client in a forked child. Check it before taking a mutex: the threads that held one at the
    /// fork do not exist here.
    pub(crate) fn is_forked(&self) -> bool {
        self.process.clone().detected_fork()
    }

    /// Refuses new requests and releases every claim under which no closure is running.
    fn close(&self, now: Moment) {
        let mut holds = self.registry.close();
        // Dropping the joins that the scheduler is still holding back makes their callers fail.
        let _unsent = self.gate.lock().cancel_from(Kind::Join);
        // Skip the holds that are already being released, because the task that began each release finishes and reports it.
        holds.retain(|hold| !matches!(hold.state().phase, Phase::Ended(End::Released)));
        holds.retain(|hold| hold.assign(Releaser::Shutdown));
        // Remove the waiters first, because releasing a holder could otherwise grant one of them the lock.
        holds.sort_by_cached_key(|hold| matches!(hold.state().phase, Phase::Held));
        for hold in holds {
            self.release_in_background(&hold, now);
        }
    }

    /// Waits until the engine has confirmed every release. Returns false if the driver ends first.
    async fn all_left(&self) -> bool {
        loop {
            let mut idle = pin!(self.registry.idle.notified());
            idle.as_mut().enable();
            if self.registry.outstanding() == 0 {
                return true;
            }
            if self.registry.is_driver_gone() {
                return false;
            }
            idle.await;
        }
    }

    /// Begins a request in the caller's task, and fails in a forked child. Keep the returned `FreeWorker` until the request has
    /// ended. Dropping it lets other tokio workers run a task that the request has woken.
    fn request(&self, operation: &'static str) -> Result<Option<FreeWorker>> {
        if self.is_forked() {
            let message = "this client was connected before a fork and belongs to the parent; connect again in the child";
            return Err(Error::new(ErrorKind::Closed, operation, message));
        }
        // An in-process engine needs no `FreeWorker`, because it has no tasks that a request could wake.
        Ok((self.info.reach != Reach::Process).then(|| FreeWorker))
    }

    /// Makes the driver run a task, or drops the task if the driver has ended. `shutdown` waits for the task.
    pub(crate) fn defer(&self, task: crate::util::Work<()>) {
        self.registry.push(Task::Run(task));
    }

    /// Enters the driver's runtime while the client is open. Anything that an engine starts during a request, such as a
    /// session, then runs there, and does not end with the runtime of the task that happened to send the request.
    fn enter_runtime(&self) -> Option<EnterGuard<'_>> {
        self.runtime.get().filter(|_| !self.registry.is_closed()).map(Handle::enter)
    }

    /// Awaits a reply in the caller's task, and polls it within the driver's runtime.
    fn await_reply<T>(&self, call: &mut Reply<T>) -> impl Future<Output = Batch<Result<T>>> {
        poll_fn(|cx| {
            let _runtime = if call.is_ready() { None } else { self.enter_runtime() };
            call.poll_unpin(cx)
        })
    }
}
