//! A client's connection in one process, and the core client that it yields.

use std::collections::HashSet;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use leasehold::observe::{Event, Observer, What};
use leasehold::{Builder, Client, Error, ErrorKind, Guarantee, Lease, Name, Purpose, Query};
use leasehold_core::kit::dns;
use leasehold_core::sync::Unpoisoned;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::holders::Listings;
use crate::location::location;
use crate::runtime::within;
use crate::skip::FailedHolds;
use crate::{Failure, Log, Process, Result, Settings, TestEngine};

/// A caller with a shorter timeout still waits this long for the connection, so that its first call can succeed.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// How long a dropped connection tries to complete its releases.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A client's connection to its engine. The client, its calls and its holds share it, and it shuts down when the last of them
/// drops it. A forked child must leak it instead of dropping it.
pub struct Connection {
    pub(crate) process: &'static Process,
    pub(crate) log: Log,
    pub(crate) test_engine: Option<TestEngine>,
    pub(crate) failed_holds: FailedHolds,
    pub(crate) listings: Listings,
    pub(crate) settings: Settings,
    attempt: Mutex<Attempt>,
    /// Each campaign that is waiting for the engine holds a clone of this `Arc`.
    waiters: Arc<()>,
    /// Its channel closes once the connection has been dropped and has shut down.
    alive: watch::Sender<()>,
    warned: Mutex<HashSet<String>>,
}

/// One attempt to connect. Its task outlives a caller that gives up.
struct Attempt {
    result: watch::Receiver<Option<Result<Client>>>,
    task: AbortHandle,
    is_closed: bool,
}

impl Attempt {
    fn start(process: &Process, settings: &Settings, log: &Log) -> Self {
        let (report, result) = watch::channel(None);
        let client = AssertUnwindSafe(connect(settings.clone(), log.clone())).catch_unwind();
        let task = process.runtime.spawn(async move {
            report.send_replace(Some(client.await.unwrap_or_else(|_| Err(Failure::panicked()))));
        });
        Self { result, task: task.abort_handle(), is_closed: false }
    }

    fn has_failed(&self) -> bool {
        matches!(*self.result.borrow(), Some(Err(_)))
    }
}

impl Connection {
    /// Starts to connect.
    pub fn open(process: &'static Process, settings: Settings, log: Log) -> Arc<Self> {
        let (attempt, test_engine) =
            (Attempt::start(process, &settings, &log).into(), settings.test_engine.clone());
        let (failed_holds, listings, waiters, alive, warned) = Default::default();
        Arc::new(Self {
            process,
            log,
            test_engine,
            failed_holds,
            listings,
            settings,
            attempt,
            waiters,
            alive,
            warned,
        })
    }

    /// Whether the connection belongs to this process and has not failed permanently. If not, the client opens another.
    pub fn is_usable(&self) -> bool {
        self.process.is_current() && (self.has_waiters() || !self.attempt.lock().unpoisoned().has_failed())
    }

    /// Registers a campaign that waits for the engine to become reachable. Until the result is dropped, each call retries a
    /// failed attempt to connect. The client therefore keeps this connection instead of replacing it, and can still close it.
    pub(crate) fn add_waiter(&self) -> Arc<()> {
        Arc::clone(&self.waiters)
    }

    fn has_waiters(&self) -> bool {
        Arc::strong_count(&self.waiters) > 1
    }

    /// Waits until the client is connected. `timeout` is how long the caller is willing to wait for the lock `name`. A
    /// non-blocking attempt still waits for the engine's answer.
    pub(crate) async fn client(&self, name: &str, timeout: Option<Duration>) -> Result<Client> {
        self.test_engine.iter().try_for_each(|engine| engine.0.reach(name))?;
        if self.has_waiters() {
            match &mut *self.attempt.lock().unpoisoned() {
                attempt if attempt.is_closed => return Err(Failure::closed()),
                attempt if attempt.has_failed() => {
                    *attempt = Attempt::start(self.process, &self.settings, &self.log)
                }
                _ => {}
            }
        }
        let timeout =
            timeout.filter(|timeout| !timeout.is_zero()).map(|timeout| timeout.max(CONNECT_TIMEOUT_MIN));
        within(timeout, self.connected()).await.unwrap_or_else(|| {
            let message = "the connection to the engine was not ready in time; it is still being made";
            Err(dns::explain(Error::new(ErrorKind::Unavailable, "connect", message), &self.settings.url)
                .into())
        })
    }

    fn connected(&self) -> impl Future<Output = Result<Client>> + use<> {
        let mut result = self.attempt.lock().unpoisoned().result.clone();
        async move {
            let result = result.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
            result.unwrap_or_else(|| Err(Failure::closed()))
        }
    }

    /// Whether this connection's engine lists a lease that `other` has acquired, which means that both use the same locks.
    /// Comparing URLs can neither prove that nor rule it out.
    pub(crate) async fn sees(&self, other: &Self, lease: &Lease) -> bool {
        let Ok(client) = self.connected().await else { return false };
        let route = client.route(lease.name()).ok().flatten();
        let is_service = route.map_or(client.info().is_service, |route| route.info.is_service);
        // The service, and engines whose locks belong to database sessions, do not list the id of another client's claim. Each
        // keeps its locks at the address in its URL, but a URL without a database leaves that to the user's name.
        let (own, theirs) = (&self.settings.url, &other.settings.url);
        let is_alike = |needs_path: bool| {
            let place = location(own);
            own == theirs || place == location(theirs) && (!needs_path || place.matches('/').count() > 2)
        };
        let is_lease = |claim: &leasehold::ClaimView| {
            claim.id == lease.id()
                || is_service && claim.token == Some(lease.token()) && is_alike(false)
                || claim.is_foreign() && is_alike(true)
        };
        match client.inspect(Query::exactly(lease.name())).await {
            Ok(page) => page.queue(lease.name()).is_some_and(|queue| queue.claims.iter().any(is_lease)),
            Err(error) => error.kind() == ErrorKind::Denied && client.info().is_service && own == theirs,
        }
    }

    /// Releases all locks, refuses further requests, and closes the engine's files.
    pub async fn shutdown(self: Arc<Self>, timeout: Option<Duration>) -> Result<()> {
        self.close(timeout.unwrap_or(Duration::MAX)).await
    }

    fn close(&self, timeout: Duration) -> impl Future<Output = Result<()>> + use<> {
        self.attempt.lock().unpoisoned().is_closed = true;
        // Let an attempt to open SQLite finish, because it creates its files on a thread that an abort would leave running.
        if !self.settings.url.starts_with("sqlite") {
            self.attempt.lock().unpoisoned().task.abort();
        }
        let (connected, alive) = (self.connected(), self.alive.clone());
        async move {
            let _alive = alive;
            let Ok(client) = connected.await else { return Ok(()) };
            client.shutdown(timeout).await?;
            client.engine().close_files().await;
            Ok(())
        }
    }

    /// Waits up to `timeout` until its other users have dropped the connection and it has shut down.
    pub(crate) async fn close_when_idle(self: Arc<Self>, timeout: Option<Duration>) -> Result<()> {
        let mut alive = self.alive.subscribe();
        drop(self);
        within(timeout, alive.changed()).await;
        Ok(())
    }

    /// Logs a warning, unless this connection has logged it before.
    pub(crate) fn warn_once(&self, warning: &str) {
        let mut warned = self.warned.lock().unpoisoned();
        if !warned.contains(warning) {
            warned.insert(warning.to_owned());
            self.log.warn(warning);
        }
    }

    /// Logs the warnings of this name's route. The engines behind a `config:` URL connect only at their first lock.
    pub(crate) fn warn_of_route(&self, client: &Client, name: &Name) {
        if let Ok(Some(route)) = client.route(name) {
            route.info.warnings.iter().for_each(|warning| self.warn_once(warning));
        }
    }

    /// Reports a fenced lock whose token the application has not read. The core cannot detect that, because this binding
    /// reads every token when it creates a hold.
    pub(crate) fn report_unread_token(&self, lease: &Lease) {
        let name = lease.name();
        self.warn_once(&format!("the lock `{name}` is declared as fenced, but its token was not read"));
        let client = self.attempt.lock().unpoisoned().result.borrow().clone();
        let (Some(metrics), Some(Ok(client))) = (&self.settings.metrics, client) else { return };
        let route = client.route(name).ok().flatten();
        let lane = route.and_then(|route| client.engine().router()?.lanes().into_iter().nth(route.lane));
        if let Some(observer) =
            metrics.for_engine(lane.as_ref().map_or(client.info().engine, |lane| &lane.name))
        {
            observer.observe(&Event { name, id: lease.id(), what: What::TokenUnread });
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.process.spawn_cleanup(self.close(SHUTDOWN_TIMEOUT));
    }
}

async fn connect(settings: Settings, log: Log) -> Result<Client> {
    if let Some(engine) = &settings.test_engine {
        let client = configure(Client::builder(engine.0.clone()), &settings, &log).spawn()?;
        engine.0.attach(&client);
        return Ok(client);
    }
    let client = configure(leasehold::connect(&settings.url), &settings, &log)
        .require(settings.needs_correctness.then_some(Guarantee::Purpose(Purpose::Correctness)))
        .credentials(settings.credentials)
        .await?;
    client.info().warnings.iter().for_each(|warning| log.warn(warning));
    Ok(client)
}

fn configure<E>(mut builder: Builder<E>, settings: &Settings, log: &Log) -> Builder<E> {
    if let Some(ttl) = settings.ttl {
        builder = builder.ttl(ttl);
    }
    if let Some(owner) = &settings.owner {
        builder = builder.owner(owner);
    }
    if let Some(metrics) = &settings.metrics {
        builder = builder.add_observer(metrics.clone());
    }
    builder.add_observer(log.clone())
}
