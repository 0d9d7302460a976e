//! What each test gets: an empty engine, and further engines on the same data.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use leasehold::observe::Observer;
use leasehold::{Client, Engine, EngineInfo, Env, Error, Reach};
use leasehold_testkit::ledger::RecordTable;
use leasehold_testkit::{Server, TempDir, Worker};
use tokio::sync::{Mutex, SemaphorePermit};

use crate::broken::Break;
use crate::probe::Probe;
use crate::seen::Seen;
use crate::servers::{self, Servers};
use crate::stack::{Stack, Weather, with_option};
use crate::verdict::{Failure, Verdict};
use crate::wait::Waits;

/// The fixture of one test.
pub(crate) struct Setup {
    pub(crate) stack: Stack,
    /// The engine's own URL, with this test's database in it.
    pub(crate) url: String,
    pub(crate) env: Env,
    pub(crate) info: EngineInfo,
    /// The seed of the random operations.
    pub(crate) seed: u64,
    broken: Option<Break>,
    /// How long the test waits for an event.
    bound: Duration,
    /// Whether the test has disturbed its servers, which may then be unavailable for a while.
    disturbed: AtomicBool,
    /// Unique to this test, so that tests can share a server.
    prefix: String,
    opened: AtomicU64,
    /// The number of the next client, which selects its replica of the service.
    clients: AtomicUsize,
    /// The single engine instance, without layers, for engines whose data cannot be shared by opening them again.
    only: Mutex<Option<Arc<dyn Engine>>>,
    /// The data of the stack `record:`.
    table: Option<RecordTable>,
    dir: TempDir,
    /// The servers that were started for this test, or that it shares with the other running tests.
    servers: Option<Arc<dyn Servers>>,
    /// The servers are this test's alone.
    alone: bool,
    _seat: Option<SemaphorePermit<'static>>,
}

impl Setup {
    /// `info` is the engine's `info()`; if it is not given, the engine is asked. `alone` is for tests that restart servers
    /// or set their clocks.
    pub(crate) async fn new(
        stack: &Stack,
        info: Option<&EngineInfo>,
        seed: u64,
        broken: Option<Break>,
        bound: Duration,
        alone: bool,
    ) -> Verdict<Self> {
        let env = Env::system();
        let alone = alone && servers::can_be_alone(stack);
        let seat = servers::seat(stack).await;
        let start = if alone { servers::for_one } else { servers::shared };
        let servers = start(stack)?;
        let dir = match stack.engine.split_once(':') {
            Some(("sqlite", parent)) if parent != "temp" => TempDir::new_in(parent)?,
            _ => leasehold_testkit::scratch()?,
        };
        let url = match &servers {
            Some(servers) => servers.url(),
            None if stack.scheme() == "sqlite" => format!("sqlite:{}/locks.db", dir.path().display()),
            None => stack.engine.clone(),
        };
        let table = stack.is_record().then(RecordTable::default);
        let info = match info {
            Some(info) => info.clone(),
            None => {
                let waits = Waits { bound, faults: stack.has_server_faults() };
                let engine = waits.ask(async || open(&url, table.as_ref(), &env).await).await?;
                stack.wrap(engine, &env, 0, Weather::Any).info().clone()
            }
        };
        let prefix = format!("behavior/{:08x}/", env.rng.next() as u32);
        let setup = Self {
            stack: stack.clone(),
            url,
            env,
            info,
            seed,
            broken,
            bound,
            disturbed: AtomicBool::new(false),
            prefix,
            opened: AtomicU64::new(0),
            clients: AtomicUsize::new(0),
            only: Mutex::new(None),
            table,
            dir,
            servers,
            alone,
            _seat: seat,
        };
        Ok(setup)
    }

    /// Opens an engine on this test's data. If the engine's reach allows it, each call opens a separate instance, as another
    /// process would.
    pub(crate) async fn engine(&self) -> Verdict<Arc<dyn Engine>> {
        Ok(self.dress(self.bare().await?, &self.env, Weather::Any))
    }

    /// The URL for one more client. Successive clients of the service use different replicas.
    fn next_url(&self) -> String {
        let client = self.clients.fetch_add(1, Ordering::Relaxed);
        self.servers.as_ref().map_or_else(|| self.url.clone(), |servers| servers.url_for(client))
    }

    async fn bare(&self) -> Verdict<Arc<dyn Engine>> {
        let url = self.next_url();
        let open = || self.ask(async || open(&url, self.table.as_ref(), &self.env).await);
        if self.info.reach > Reach::Process || self.table.is_some() {
            return open().await;
        }
        let mut only = self.only.lock().await;
        let engine = match only.take() {
            Some(engine) => engine,
            None => open().await?,
        };
        Ok(Arc::clone(only.insert(engine)))
    }

    /// Opens an engine for a test that stops the clock of `env` and those of the servers, and moves them in steps.
    pub(crate) async fn engine_on(&self, env: &Env) -> Verdict<Arc<dyn Engine>> {
        // After a step, Redis's replicas look silent, and the default wait for them needs a timer. A cluster takes no fixed number.
        let url = match self.stack.scheme() {
            "redis+sentinel" => with_option(&self.next_url(), "wait_replicas=1"),
            "redis+cluster" => with_option(&self.next_url(), "wait_replicas=0"),
            _ => self.next_url(),
        };
        self.engine_at(&url, env).await
    }

    /// Opens an engine on another clock.
    async fn engine_at(&self, url: &str, env: &Env) -> Verdict<Arc<dyn Engine>> {
        // The servers of a quorum have their own clocks, and the quorum's timeouts must still fire if the test stops the
        // clock of `env`.
        let own = if self.info.majority && self.info.reach == Reach::Network { &self.env } else { env };
        let engine = self.ask(async || open(url, self.table.as_ref(), own).await).await?;
        Ok(self.dress(engine, env, Weather::NoLateCopies))
    }

    /// Wraps an engine in the stack's layers, and then in the deliberate fault, if there is one.
    fn dress(&self, engine: Arc<dyn Engine>, env: &Env, weather: Weather) -> Arc<dyn Engine> {
        let nth = self.opened.fetch_add(1, Ordering::Relaxed);
        // The chaos layer uses real time, whatever the engine's clock says.
        let engine = self.stack.wrap(engine, &self.env, nth, weather);
        match self.broken {
            Some(broken) => broken(engine, env),
            None => engine,
        }
    }

    /// The servers, if they are this test's alone.
    pub(crate) fn own_servers(&self) -> Vec<&Server> {
        self.own().map_or_else(Vec::new, |servers| servers.own())
    }

    fn own(&self) -> Option<&dyn Servers> {
        self.servers.as_deref().filter(|_| self.alone)
    }

    /// Sets the wall clocks of servers so many seconds ahead.
    pub(crate) fn shift_servers(&self, seconds: i64) -> Verdict {
        Ok(self.own_servers().iter().try_for_each(|server| server.shift_clock(seconds as f64))?)
    }

    /// Simulates a restart of the engine's process: data in memory is lost, and data on disk is kept. All engines must have
    /// been dropped before.
    pub(crate) async fn restart(&self) -> Verdict {
        *self.only.lock().await = None;
        self.expect_faults();
        Ok(self.own_servers().iter().try_for_each(|server| server.restart())?)
    }

    /// As [`restart`](Self::restart), and the data is deleted too.
    pub(crate) async fn wipe(&self) -> Verdict {
        self.own().map_or(Ok(()), Servers::wipe)?;
        self.restart().await?;
        for entry in std::fs::read_dir(self.dir.path())? {
            let path = entry?.path();
            if path.is_dir() { std::fs::remove_dir_all(path)? } else { std::fs::remove_file(path)? }
        }
        Ok(())
    }

    /// Creates a probe, which sends requests directly to an engine.
    pub(crate) async fn probe(&self) -> Verdict<Probe> {
        let engine = self.dress(self.bare().await?, &self.env, Weather::NoLateCopies);
        Ok(self.probe_of(engine, self.env.clone()))
    }

    /// Creates a probe whose engine uses another clock.
    pub(crate) async fn probe_on(&self, env: &Env) -> Verdict<Probe> {
        Ok(self.probe_of(self.engine_at(&self.next_url(), env).await?, env.clone()))
    }

    /// Creates a probe for this engine.
    pub(crate) fn probe_of(&self, engine: Arc<dyn Engine>, env: Env) -> Probe {
        Probe::new(engine, env, &self.prefix, self.waits())
    }

    fn waits(&self) -> Waits {
        Waits { bound: self.bound, faults: self.stack.has_faults() || self.disturbed.load(Ordering::Relaxed) }
    }

    /// A client with its own engine instance.
    pub(crate) async fn client(&self) -> Verdict<Client> {
        Ok(Client::builder_dyn(self.engine().await?).ttl(self.ttl()).spawn()?)
    }

    /// The servers that the suite has started for this stack.
    pub(crate) fn servers(&self) -> Verdict<&Arc<dyn Servers>> {
        self.servers.as_ref().ok_or_else(|| Failure::Trouble(format!("{} has no servers", self.stack)))
    }

    /// From now on [`ask`](Self::ask) and new probes retry `Unavailable`.
    pub(crate) fn expect_faults(&self) {
        self.disturbed.store(true, Ordering::Relaxed);
    }

    /// A probe of the engine at another URL, without layers.
    pub(crate) async fn probe_at(&self, url: &str) -> Verdict<Probe> {
        Ok(self.probe_of(self.ask(async || open(url, None, &self.env).await).await?, self.env.clone()))
    }

    /// A client of the engine at another URL, without layers.
    pub(crate) async fn client_at(&self, url: &str, ttl: Duration) -> Verdict<Client> {
        Ok(Client::builder_dyn(self.probe_at(url).await?.engine).ttl(ttl).spawn()?)
    }

    /// Polls until a condition holds.
    pub(crate) async fn until(&self, what: &str, mut holds: impl AsyncFnMut() -> Verdict<bool>) -> Verdict {
        self.within(what, async {
            while !holds().await? {
                self.env.clock.sleep_until(self.env.now() + Duration::from_millis(20)).await;
            }
            Ok(())
        })
        .await?
    }

    /// A client, and an observer that counts the events of its claims.
    pub(crate) async fn watched(&self) -> Verdict<(Client, Arc<Seen>)> {
        let seen = Arc::new(Seen::default());
        let observer: Arc<dyn Observer> = seen.clone();
        Ok((Client::builder_dyn(self.engine().await?).ttl(self.ttl()).observer(observer).spawn()?, seen))
    }

    /// The TTL of the tests' clients. It is long, so that a leaked claim makes its test hang. Under chaos and fault
    /// injection it is shorter, because some claims there end only by expiring. It is then still longer than a server stalls
    /// while many tests wait for one disk, and longer than a cluster is without a leader.
    pub(crate) fn ttl(&self) -> Duration {
        self.offered(Duration::from_secs(match &self.stack.layers[..] {
            [] => 30,
            _ if self.stack.has_server_faults() => 15,
            _ => 5,
        }))
    }

    /// A TTL that no test outlives. Under chaos it is the clients' usual TTL, because a late duplicate of a `join` stays
    /// queued for this long.
    pub(crate) fn endless(&self) -> Duration {
        if self.stack.has_faults() { self.ttl() } else { self.info.ttl_max }
    }

    /// A TTL that is short enough for a test to wait until it expires.
    pub(crate) fn short(&self) -> Duration {
        self.offered(Duration::from_millis(400))
    }

    /// The nearest TTL that the engine offers.
    pub(crate) fn offered(&self, wanted: Duration) -> Duration {
        let step = self.info.ttl_step.max(Duration::from_millis(1)).as_millis();
        let millis = wanted.clamp(self.info.ttl_min, self.info.ttl_max).as_millis().div_ceil(step) * step;
        Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX))
    }

    /// A lock name that is unique to this test.
    pub(crate) fn name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// A file path that is unique to this test.
    pub(crate) fn file(&self, name: &str) -> Verdict<std::path::PathBuf> {
        let dir = self.dir.path().join("files");
        std::fs::create_dir_all(&dir)?;
        Ok(dir.join(name))
    }

    /// A process with an engine of its own on the same data; see [`crate::worker`].
    pub(crate) fn worker(&self, role: &str, arguments: &[String]) -> Verdict<Worker> {
        let nth = self.opened.fetch_add(1, Ordering::Relaxed);
        let stack = Stack { engine: self.next_url(), layers: self.stack.layers.clone() };
        let fixed = ["worker".into(), role.into(), "--stack".into(), stack.to_string(), "--nth".into()];
        Ok(Worker::reexec(fixed.into_iter().chain([nth.to_string()]).chain(arguments.iter().cloned()))?)
    }

    /// Awaits an event that must happen, and fails after the test's time limit.
    pub(crate) async fn within<T>(&self, what: &str, event: impl Future<Output = T>) -> Verdict<T> {
        self.waits().within(what, event).await
    }

    /// Makes a request; see [`Waits::ask`].
    pub(crate) async fn ask<T>(&self, call: impl AsyncFnMut() -> Result<T, Error>) -> Verdict<T> {
        self.waits().ask(call).await
    }

    /// Waits until all of this test's queues are empty.
    pub(crate) async fn emptied(&self, client: &Client) -> Verdict {
        self.thinned(client, 0).await
    }

    /// Waits until this test's queues contain at most `most` claims.
    pub(crate) async fn thinned(&self, client: &Client, most: usize) -> Verdict {
        let probe = self.probe_of(Arc::clone(client.engine()), self.env.clone());
        self.within(&format!("no more than {most} claims stand in all queues"), async {
            while probe.queues().await?.iter().map(|queue| queue.claims.len()).sum::<usize>() > most {
                probe.pause().await;
            }
            Ok(())
        })
        .await?
    }
}

/// Opens the record engine if there is a table, and otherwise the engine of the URL.
async fn open(url: &str, table: Option<&RecordTable>, env: &Env) -> Result<Arc<dyn Engine>, Error> {
    match table {
        Some(table) => Ok(Arc::new(table.open(env))),
        None => leasehold::open_on(url, env.clone()).await,
    }
}
