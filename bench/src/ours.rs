//! Our client on an engine, with the engine's requests counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold_core::engine::Left;
use leasehold_core::kit::Work;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{
    Claim, Client, Engine, Env, Error, ErrorKind, Guard, Leave, ListingHandle, Mutex, Page, Query, Refresh,
    Reply, Result, Standing,
};

use leasehold_core::sync::Unpoisoned;
use thread_local::ThreadLocal;

use crate::entrant::{Entrant, Locker, Role, Seat};
use crate::load::{Case, Load};
use crate::workload;

/// Everything that is locked here has this in front of its name, to stay clear of what the user locks.
const PREFIX: &str = "leasehold-bench";

/// The client of the run that is under way, or was the last. Whoever breaks a run off shuts it down, or its locks are held until
/// their TTL ends.
pub type Running = Arc<std::sync::Mutex<Option<Client>>>;

/// Our client as whoever uses the library has it: one for all tasks.
#[derive(Debug)]
pub struct Ours {
    client: Client,
    requests: Arc<Requests>,
    prefix: String,
    ttl: Duration,
}

/// What the engine was asked.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// Requests of any kind, by the thread that made them: the floors are not counted at all, and a counter that
    /// threads share would be a part of what is measured.
    all: ThreadLocal<AtomicU64>,
    /// Claims that were to be renewed.
    renewals: AtomicU64,
}

impl Requests {
    pub(crate) fn all(&self) -> u64 {
        self.all.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn renewals(&self) -> u64 {
        self.renewals.load(Ordering::Relaxed)
    }
}

impl Ours {
    /// A client of this engine.
    ///
    /// # Errors
    /// As [`Builder::spawn`](leasehold_core::client::Builder::spawn).
    pub fn new(engine: Arc<dyn Engine>, env: &Env, ttl: Duration) -> Result<Self> {
        // Two benchmarks on one engine must not wait for each other.
        Self::at(format!("{PREFIX}/{:08x}", env.rng.next() >> 96), engine, env, ttl)
    }

    /// Another client, for the same locks.
    ///
    /// # Errors
    /// As [`new`](Self::new).
    pub fn beside(&self, engine: Arc<dyn Engine>, env: &Env) -> Result<Self> {
        Self::at(self.prefix.clone(), engine, env, self.ttl)
    }

    fn at(prefix: String, engine: Arc<dyn Engine>, env: &Env, ttl: Duration) -> Result<Self> {
        let requests = Arc::new(Requests::default());
        let counted = Counted { engine, requests: Arc::clone(&requests) };
        let client = Client::builder(counted).env(env.clone()).ttl(ttl).spawn()?;
        Ok(Self { client, requests, prefix, ttl })
    }

    /// As an entrant, with a client of its own for every run.
    pub fn entrant(engine: Arc<dyn Engine>, env: &Env) -> Entrant {
        Self::entrant_with(engine, env, &Running::default())
    }

    /// The same for whoever may break a run off.
    pub fn entrant_with(engine: Arc<dyn Engine>, env: &Env, running: &Running) -> Entrant {
        let (env, running) = (env.clone(), Arc::clone(running));
        Entrant::new("leasehold", Role::Ours, move |load: Load| {
            let (engine, env, running) = (Arc::clone(&engine), env.clone(), Arc::clone(&running));
            Box::pin(async move {
                let ours = Self::new(engine, &env, load.ttl)?;
                *running.lock().unpoisoned() = Some(ours.client.clone());
                let measured = match load.case {
                    Case::Pair => workload::pair(&env, &ours, load).await?,
                    Case::Handoff => workload::handoff(&env, &ours, load).await?,
                    Case::Renew => workload::renew(&env, &ours, load).await?,
                };
                ours.close().await?;
                Ok(measured)
            })
        })
    }

    pub(crate) fn mutex(&self, name: &str) -> Result<Mutex> {
        self.client.mutex(&format!("{}/{name}", self.prefix))
    }

    pub(crate) fn counts(&self) -> &Requests {
        &self.requests
    }

    pub(crate) fn ttl(&self) -> Duration {
        self.ttl
    }
}

impl Locker for Ours {
    type Seat = OurSeat;

    async fn seat(&self, name: &str) -> Result<OurSeat> {
        Ok(OurSeat { mutex: self.mutex(name)?, guard: None })
    }

    fn requests(&self) -> Option<u64> {
        Some(self.requests.all())
    }

    async fn close(&self) -> Result<()> {
        self.client.shutdown(self.ttl).await
    }
}

/// One task's mutex and guard.
#[derive(Debug)]
pub struct OurSeat {
    mutex: Mutex,
    guard: Option<Guard>,
}

impl OurSeat {
    /// Lets go without waiting until that is certain.
    pub fn drop_guard(&mut self) {
        self.guard = None;
    }
}

impl Seat for OurSeat {
    async fn acquire(&mut self) -> Result<()> {
        self.guard = Some(self.mutex.lock().await?);
        Ok(())
    }

    async fn release(&mut self) -> Result<()> {
        match self.guard.take() {
            Some(guard) => guard.release().await,
            None => Err(Error::new(ErrorKind::Unexpected, "bench", "released before it was acquired")),
        }
    }
}

/// An engine whose requests are counted: calls, not the claims in them.
#[derive(Debug)]
struct Counted {
    engine: Arc<dyn Engine>,
    requests: Arc<Requests>,
}

impl Counted {
    fn count(&self) -> &Arc<dyn Engine> {
        let count = self.requests.all.get_or_default();
        // Nobody else writes to it.
        count.store(count.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        &self.engine
    }
}

impl Wrapper for Counted {
    fn inner(&self) -> &dyn Engine {
        &*self.engine
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.count().join(claims)
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.count().try_claim(claims)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.requests.renewals.fetch_add(claims.len() as u64, Ordering::Relaxed);
        self.count().refresh(claims)
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.count().leave(claims)
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        self.count().inspect(query, handle)
    }
}
