//! Configures a client and starts its driver.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::claim::OWNER_BYTES_MAX;
use crate::client::admission::gate::Gate;
use crate::client::admission::window::Window;
use crate::client::registry::Registry;
use crate::client::rules::Rules;
use crate::client::runtime::{self, FreeWorker};
use crate::client::{Client, ClientHandle, Driver, Shared, TTL_DEFAULT};
use crate::clock::Env;
use crate::credentials::Credentials;
use crate::engine::{Engine, Guarantee};
use crate::error::{Error, ErrorKind, Result};
use crate::observe::Observer;
use crate::route::{Lane, Router};
use crate::testing::Faults;
use crate::util::releases::Releases;

/// An engine that is not open yet, such as a URL.
pub trait Open: Send + 'static {
    /// Opens the engine.
    fn open(self) -> impl Future<Output = Result<Arc<dyn Engine>>> + Send;

    /// The engine's name, if it is known before the engine is open; see [`Observer::connecting`].
    fn engine_name(&self) -> Option<&'static str> {
        None
    }
}

/// Configures a [`Client`], for an open engine or for one that is opened when the builder is awaited.
#[derive(Debug)]
#[must_use = "nothing is connected before it is built, spawned or awaited"]
pub struct Builder<E = Arc<dyn Engine>> {
    engine: E,
    env: Env,
    rules: Rules,
    owner: Option<Arc<str>>,
    ttl: Duration,
    required: Vec<Guarantee>,
    observer: Option<Arc<dyn Observer>>,
    added: Vec<Arc<dyn Observer>>,
    own_thread: bool,
    faults: Option<Faults>,
}

impl<E> Builder<E> {
    /// Creates a builder with default settings.
    pub fn new(engine: E) -> Self {
        Self {
            engine,
            env: Env::system(),
            rules: Rules::default(),
            owner: None,
            ttl: TTL_DEFAULT,
            required: Vec::new(),
            observer: None,
            added: Vec::new(),
            own_thread: false,
            faults: None,
        }
    }

    /// Sets the label that `inspect` shows for this client's claims, of at most 1,024 bytes. The default is `host:pid`.
    pub fn owner(mut self, owner: &str) -> Self {
        self.owner = Some(owner.into());
        self
    }

    /// Sets the TTL of locks for which neither the lock nor its route sets one. The default is 30 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Refuses an engine that does not give these guarantees.
    pub fn require(mut self, guarantees: impl IntoIterator<Item = Guarantee>) -> Self {
        self.required.extend(guarantees);
        self
    }

    /// Sets an observer for the events of this client's claims. Without one, events cost nothing.
    pub fn observer(mut self, observer: Arc<dyn Observer>) -> Self {
        self.observer = Some(observer);
        self
    }

    /// Adds an observer, such as `leasehold::metrics::Metrics` or `leasehold::tracing::Tracing`. Unlike
    /// [`observer`](Self::observer), it replaces no earlier one.
    pub fn add_observer(mut self, observer: impl Observer) -> Self {
        self.added.push(Arc::new(observer));
        self
    }

    /// Sets the clock and the source of random numbers. The default is the system's.
    pub fn env(mut self, env: Env) -> Self {
        self.env = env;
        self
    }

    /// Applies the faults of a test engine to the client's calls. Not part of the stable API.
    #[doc(hidden)]
    pub fn faults(mut self, faults: Faults) -> Self {
        self.faults = Some(faults);
        self
    }

    /// Replaces the client's safety rules, so that the simulator can test that it detects broken ones.
    #[doc(hidden)]
    pub fn rules(mut self, rules: Rules) -> Self {
        self.rules = rules;
        self
    }

    fn check_owner(&self) -> Result<()> {
        let Some(owner) = self.owner.as_ref().filter(|owner| owner.len() > OWNER_BYTES_MAX) else {
            return Ok(());
        };
        let message =
            format!("an owner of {} bytes is over the limit of {OWNER_BYTES_MAX}; shorten it", owner.len());
        Err(Error::new(ErrorKind::InvalidInput, "connect", message))
    }
}

impl<E: AsMut<Credentials>> Builder<E> {
    /// Gets the engine's password or token from a [callback](Credentials::callback), for example an RDS IAM token.
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        *self.engine.as_mut() = credentials;
        self
    }
}

impl<E: Open> Builder<E> {
    /// Runs renewals and the engine's connections on a dedicated thread.
    ///
    /// By default they are tasks of the runtime that connects, and need one of its workers to be free. Use this if the runtime is
    /// single-threaded and tasks do blocking or CPU-bound work, or if such work can occupy all workers. Each request then costs two
    /// thread switches. The thread ends when the last clone of the client and the last guard have been dropped.
    pub fn own_thread(mut self) -> Self {
        self.own_thread = true;
        self
    }

    async fn open(self) -> Result<Builder> {
        self.check_owner()?;
        let Self { engine, env, rules, owner, ttl, required, observer, added, own_thread, faults } = self;
        let name = engine.engine_name();
        let observers = || observer.iter().chain(&added).filter_map(|observer| Some((observer, name?)));
        observers().for_each(|(observer, name)| observer.connecting(name));
        let engine = engine.open().await.inspect_err(|error| {
            observers().for_each(|(observer, name)| observer.connect_failed(name, error));
        })?;
        Ok(Builder { engine, env, rules, owner, ttl, required, observer, added, own_thread, faults })
    }
}

impl<E: Open> IntoFuture for Builder<E> {
    type Output = Result<Client>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<Client>> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            if self.own_thread {
                runtime::on_own_thread(async { self.open().await?.build() }).await
            } else {
                self.open().await?.spawn()
            }
        })
    }
}

impl Builder {
    /// Returns the client and its driver. The caller must run the driver to completion.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`] if the engine lacks a required guarantee. The message names it.
    /// [`ErrorKind::InvalidInput`] if the owner is too long.
    pub fn build(self) -> Result<(Client, Driver)> {
        self.check_owner()?;
        let info = self.engine.info().clone();
        if let Some(why) = self.required.iter().find_map(|&g| info.lacks(g)) {
            return Err(Error::new(ErrorKind::Unsupported, "connect", why));
        }
        self.engine.router().map_or(Ok(()), |router| router.require(&self.required))?;
        let owner = self.owner.clone().unwrap_or_else(default_owner);
        let lanes = self.engine.router().map(Router::lanes).unwrap_or_default();
        let lanes = lanes.into_iter().map(|lane| self.client(lane, &owner, Box::default())).collect();
        let client = self.client(Lane { name: info.engine.into(), info }, &owner, lanes);
        self.faults.inspect(|faults| faults.attach(&client));
        client.shared().report_warnings(client.info());
        let driver = Driver::new(&client);
        Ok((client, driver))
    }

    fn client(&self, Lane { name, info }: Lane, owner: &Arc<str>, lanes: Box<[Client]>) -> Client {
        // A client with routes has one inner client for each engine, called a lane. It makes no claims itself, so only the
        // lanes need per-engine observers.
        let for_engine = |observer: &Arc<dyn Observer>| {
            lanes
                .is_empty()
                .then(|| observer.for_engine(&name))
                .flatten()
                .unwrap_or_else(|| Arc::clone(observer))
        };
        let registry = Registry::default();
        let shared = Arc::new(Shared {
            engine: Arc::clone(&self.engine),
            window: Arc::new(Window::new(info.window)),
            gate: Gate::new(&info, Arc::clone(&self.env.clock), Arc::clone(&registry.wakeup)),
            info,
            env: self.env.clone(),
            rules: self.rules,
            owner: Arc::clone(owner),
            ttl: self.ttl,
            runtime: OnceLock::new(),
            registry,
            lookahead: Default::default(),
            recent_members: Default::default(),
            releases: Releases::default(),
            observers: self.observer.iter().chain(&self.added).map(for_engine).collect(),
            last_warning: std::sync::Mutex::default(),
            warned: Default::default(),
            is_draining: Default::default(),
            faults: self.faults.clone(),
            process: forkguard::new(),
        });
        Client { handle: Arc::new(ClientHandle { shared, lanes }) }
    }

    /// Returns the client, and spawns its driver on the current tokio runtime. Renewals and notifications need a free
    /// worker in that runtime. If it has several workers, a watchdog thread makes sure that one blocked task does not
    /// stall the others.
    ///
    /// # Errors
    /// As [`build`](Self::build); and [`ErrorKind::InvalidInput`] outside a tokio runtime.
    pub fn spawn(self) -> Result<Client> {
        let runtime = tokio::runtime::Handle::try_current().map_err(|e| {
            Error::new(
                ErrorKind::InvalidInput,
                "connect",
                "a client needs a tokio runtime; connect inside one or use leasehold::blocking",
            )
            .with_source(e)
        })?;
        let (client, driver) = self.build()?;
        runtime::record_runtime(&client, &runtime);
        let wakeups = client.with_lanes().map(|lane| Arc::downgrade(&lane.shared().registry.wakeup));
        runtime::watch(runtime.clone(), wakeups.collect(), Arc::clone(client.clock()))?;
        let _worker = FreeWorker;
        runtime.spawn(driver.run());
        Ok(client)
    }
}

pub(super) fn default_owner() -> Arc<str> {
    let host = crate::system::host_name().unwrap_or_else(|| "?".into());
    format!("{host}:{}", std::process::id()).into()
}
