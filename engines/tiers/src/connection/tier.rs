//! A *tier* is one configured engine. It connects at its first request, and caches the engine's *move record*, which lists the
//! routes that have moved to or from the engine. That record has an offset for each moved route, which the tier adds to the
//! engine's tokens, so that they stay above the tokens from before the move.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use leasehold_core::credentials::Credentials;
use leasehold_core::engine::Answers;
use leasehold_core::engine::{Alarms, Left, Lifeline, Swap, TimesLeft, TokensRise};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;

use leasehold_core::sync::Unpoisoned;
use leasehold_core::{
    Batch, Claim, ClaimRef, Client, Engine, EngineInfo, Error, ErrorKind, Hint, Hints, Leave, ListingHandle,
    Moment, Name, Page, Query, Refresh, Reply, Result, Standing,
};

use crate::config::EngineUrl;
use crate::schema::identity::Identity;
use crate::schema::record::{Record, Shift};
use crate::support::batch::{Method, fail_all};
use crate::support::host::{Host, Signal, SingleFlight};

/// The key under which an error's context names its tier.
const CONTEXT: &str = "tier";

/// The TTL of the claims that the routing engine makes for its own purposes, if that is within the engine's range of TTLs.
pub(crate) const OWN_TTL: Duration = Duration::from_secs(10);

/// How long new claims may rely on a cached move record. This is safe even if the client stalls, because the announcement of its
/// routes lasts longer than this, and no other client completes a move of those routes (the cut-over) before that announcement
/// has expired.
const MAX_AGE: Duration = Duration::from_secs(5);

/// A handle to one configured engine. Clones share the connection.
#[derive(Clone)]
pub(crate) struct Tier(Arc<Inner>);

struct Inner {
    name: Arc<str>,
    url: EngineUrl,
    credentials: Credentials,
    defaults: EngineInfo,
    host: Host,
    connecting: SingleFlight,
    connection: OnceLock<Connection>,
    connected: Signal,
    cache: Cache,
    /// The cached results of [`Tier::is_same`], by the other tier's name.
    proofs: Mutex<BTreeMap<Arc<str>, bool>>,
}

/// The newest move record that has been read from the engine.
#[derive(Default)]
struct Cache {
    record: Mutex<Option<Arc<Record>>>,
    /// Whether the record has been read and has no moves. This is the fast path: requests then skip the mutex of `record`.
    unmoved: AtomicBool,
    /// The [`Moment`], in nanoseconds, until which new claims may rely on the cached record.
    current_until: AtomicU64,
    /// The value that `current_until` had when a background read was last started, so that only one starts for each value.
    prefetched: AtomicU64,
    reading: SingleFlight,
    /// Whether the engine has answered a write of the record with `Unsupported`.
    unsupported: AtomicBool,
}

pub(crate) struct Connection {
    /// The underlying engine, whose tokens have no offsets added.
    pub(crate) engine: Arc<dyn Engine>,
    /// A client of that engine, for the router's own claims.
    pub(crate) client: Client,
}

/// Refuses an engine, such as a lock service, that has routes of its own which require fencing. A client of the routing engine
/// sees only this configuration's routes, so it would not enforce that requirement.
fn refuse_hidden_fencing(engine: &dyn Engine) -> Result<()> {
    let routes = engine.router().map(|router| router.routes()).unwrap_or_default();
    let Some(route) = routes.iter().find(|route| route.fencing_required) else { return Ok(()) };
    let message = format!(
        "this engine has routes of its own, and its route `{}` requires fencing, which a configuration file cannot pass on; \
         connect to the engine's URL directly",
        route.pattern
    );
    Err(Error::new(ErrorKind::Unsupported, "connect", message))
}

impl Tier {
    pub(crate) fn new(name: &str, url: &EngineUrl, credentials: Credentials, host: &Host) -> Result<Self> {
        Ok(Self(Arc::new(Inner {
            name: name.into(),
            url: url.clone(),
            credentials,
            defaults: host.connector.describe(&url.0).map_err(|error| error.with(CONTEXT, name))?,
            host: host.clone(),
            connecting: SingleFlight::default(),
            connection: OnceLock::new(),
            connected: Signal::default(),
            cache: Cache::default(),
            proofs: Mutex::default(),
        })))
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        &self.0.name
    }

    pub(crate) fn host(&self) -> &Host {
        &self.0.host
    }

    pub(crate) fn url(&self) -> &EngineUrl {
        &self.0.url
    }

    /// Whether the engine takes the tokens of all lock names from one counter. This checks the engine's default guarantees as
    /// well as those that it reports, because a cluster with a single member reports a weaker `tokens_rise`, but still has one
    /// counter.
    pub(crate) fn has_one_counter(&self) -> bool {
        [self.info(), &self.0.defaults].iter().any(|info| info.tokens_rise == TokensRise::Consensus)
    }

    /// The cached result of [`is_same`](Self::is_same), if it has compared these two tiers.
    pub(crate) fn proof(&self, other: &Self) -> Option<bool> {
        self.0.proofs.lock().unpoisoned().get(other.name()).copied()
    }

    pub(crate) fn note_proof(&self, other: &Self, same: bool) {
        self.0.proofs.lock().unpoisoned().insert(Arc::clone(other.name()), same);
    }

    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Adds this tier's name to an error.
    pub(crate) fn label(&self, error: Error) -> Error {
        if error.context().any(|(what, _)| what == CONTEXT) {
            error
        } else {
            error.with(CONTEXT, self.name())
        }
    }

    /// The underlying engine, whose tokens have no offsets added. `None` until it is connected.
    pub(crate) fn raw(&self) -> Option<&Arc<dyn Engine>> {
        self.0.connection.get().map(|connection| &connection.engine)
    }

    pub(crate) async fn connect(&self) -> Result<&Connection> {
        loop {
            if let Some(connection) = self.0.connection.get() {
                return Ok(connection);
            }
            self.0
                .connecting
                .run(self.host(), self.clone().open())
                .await
                .map_err(|error| self.label(error))?;
        }
    }

    async fn open(self) -> Result<()> {
        let Inner { url, credentials, host, connection, connected, .. } = &*self.0;
        if connection.get().is_none() {
            let engine = host.connector.open_with(&url.0, credentials.clone()).await?;
            refuse_hidden_fencing(&*engine)?;
            let ttl = OWN_TTL.max(engine.info().ttl_min).min(engine.info().ttl_max);
            let (client, driver) =
                Client::builder_dyn(Arc::clone(&engine)).env(host.env.clone()).ttl(ttl).build()?;
            host.connector.spawn(Box::pin(driver.run()));
            connection.get_or_init(|| Connection { engine, client });
            connected.set();
        }
        Ok(())
    }

    /// Sends a request to the engine, after connecting if necessary. No offsets are added to the tokens in the reply.
    pub(crate) fn send_raw<I: Clone + Send + Sync + 'static, T: Send + 'static>(
        &self,
        items: &[I],
        send: fn(&dyn Engine, &[I]) -> Reply<T>,
    ) -> Reply<T> {
        if let Some(engine) = self.raw() {
            return send(&**engine, items);
        }
        let (tier, items) = (self.clone(), items.to_vec());
        Reply::new(async move {
            match tier.connect().await {
                Ok(connection) => send(&*connection.engine, &items).answers().await,
                Err(error) => fail_all(items.len(), &error),
            }
        })
    }

    /// Sends a request, and adds each lock name's stored offset to the token in its reply.
    fn standings<I: Clone + Send + Sync + 'static>(
        &self,
        items: &[I],
        name: fn(&I) -> &Name,
        send: Method<I>,
    ) -> Reply<Standing> {
        if let Some(engine) = self.raw().filter(|_| self.is_unmoved()) {
            return send(&**engine, items);
        }
        let (Some(engine), Some(record)) = (self.raw(), self.known_record()) else {
            let (tier, items) = (self.clone(), items.to_vec());
            return Reply::new(async move {
                match tier.record().await {
                    Ok(_) => tier.standings(&items, name, send).answers().await,
                    Err(error) => fail_all(items.len(), &error),
                }
            });
        };
        let mut reply = send(&**engine, items);
        let shifts: Batch<Shift> = items.iter().map(|item| record.shift(name(item))).collect();
        Reply::new(async move {
            let Answers { results, resent } = reply.answers().await;
            let results = results.into_iter().zip(shifts).map(|(answer, shift)| shift.standing(answer?));
            Answers { results: results.collect(), resent }
        })
    }
}

/// Reading, caching and changing the engine's move record.
impl Tier {
    /// Whether the move record has been read, and lists no moves.
    pub(crate) fn is_unmoved(&self) -> bool {
        self.0.cache.unmoved.load(Acquire)
    }

    pub(crate) fn can_store(&self) -> bool {
        crate::support::info::can_store(self.info()) && !self.0.cache.unsupported.load(Acquire)
    }

    /// Whether the cached record is younger than [`MAX_AGE`]. Once it is half that old, this starts a read in the background, so
    /// that a busy client never has to wait for one.
    pub(crate) fn is_current(&self) -> bool {
        let (cache, until) = (&self.0.cache, self.0.cache.current_until.load(Acquire));
        let left = Moment::from_nanos(until).since(self.host().env.now());
        if !left.is_zero() && left < MAX_AGE / 2 && cache.prefetched.swap(until, AcqRel) != until {
            let tier = self.clone();
            self.host().connector.spawn(Box::pin(async move { drop(tier.read_record().await) }));
        }
        !left.is_zero()
    }

    /// Reads the record again unless the cached one is recent enough. Concurrent callers share one request.
    pub(crate) async fn make_current(&self) -> Result<()> {
        if self.is_current() {
            return Ok(());
        }
        let tier = self.clone();
        self.0.cache.reading.run(self.host(), async move { tier.read_record().await.map(drop) }).await
    }

    /// The cached move record; `None` if it has not been read yet.
    pub(crate) fn known_record(&self) -> Option<Arc<Record>> {
        self.0.cache.record.lock().unpoisoned().clone()
    }

    /// The cached move record. If there is none yet, this reads it from the engine.
    pub(crate) async fn record(&self) -> Result<Arc<Record>> {
        match self.known_record() {
            Some(record) => Ok(record),
            None => self.read_record().await,
        }
    }

    pub(crate) async fn read_record(&self) -> Result<Arc<Record>> {
        let sent = self.host().env.now();
        let stored = self.setting(None).await?;
        let record = self.remember(self.parse(stored.as_deref())?);
        self.0.cache.current_until.fetch_max((sent + MAX_AGE).as_nanos(), AcqRel);
        Ok(record)
    }

    /// Applies `change` to the stored record by compare-and-set, and retries if another client changes the record first. This
    /// also stores an identity if the engine has none, and writes the cached record back if the engine has lost the stored one.
    pub(crate) async fn update_record(&self, change: impl Fn(&mut Record)) -> Result<()> {
        let mut stored = self.setting(None).await?;
        loop {
            let before = self.parse(stored.as_deref())?;
            let mut after = Record::clone(&self.remember(before.clone()));
            after.identity.get_or_insert_with(|| Identity::random(&self.host().env));
            change(&mut after);
            if after == before {
                return Ok(());
            }
            let now = self.host().env.clock.wall_micros();
            let new = after.into_next_text(now).map_err(|error| self.label(error))?;
            stored = self.setting(Some(Swap { expected: stored, new })).await.inspect_err(|error| {
                self.0.cache.unsupported.fetch_or(error.kind() == ErrorKind::Unsupported, AcqRel);
            })?;
        }
    }

    fn parse(&self, stored: Option<&str>) -> Result<Record> {
        Record::parse(stored).map_err(|error| self.label(error))
    }

    /// Caches a record that was just read, unless the cached one is newer. Returns the newer of the two.
    fn remember(&self, read: Record) -> Arc<Record> {
        let mut known = self.0.cache.record.lock().unpoisoned();
        known.take_if(|known| !known.is_newer_than(&read));
        let newest = known.get_or_insert_with(|| Arc::new(read));
        self.0.cache.unmoved.store(newest.is_empty(), Release);
        Arc::clone(newest)
    }
}

impl Engine for Tier {
    fn info(&self) -> &EngineInfo {
        self.raw().map_or(&self.0.defaults, |engine| engine.info())
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.standings(claims, |claim| &claim.name, |engine, claims| engine.join(claims))
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.standings(claims, |claim| &claim.name, |engine, claims| engine.try_claim(claims))
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.standings(claims, |request| &request.claim.name, |engine, claims| engine.refresh(claims))
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.send_raw(claims, |engine, claims| engine.leave(claims))
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        let (Some(engine), Some(record)) = (self.raw(), self.known_record()) else {
            return Box::pin(stream::pending());
        };
        let hints = engine.watch(claim);
        if record.is_empty() {
            return hints;
        }
        let shift = record.shift(&claim.name);
        Box::pin(hints.map(move |hint| match hint {
            Hint::Held(token) => shift.token(token).map_or(Hint::Look, Hint::Held),
            Hint::Look => Hint::Look,
        }))
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        let (tier, handle) = (self.clone(), handle.cloned());
        Box::pin(async move {
            tier.make_current().await?;
            let record = tier.record().await?;
            let page = tier.connect().await?.engine.inspect(query, handle.as_ref());
            let mut page = page.await.map_err(|error| tier.label(error))?;
            page.queues.iter_mut().for_each(|queue| record.shift(&queue.name).queue(queue));
            Ok(page)
        })
    }

    fn alarms(&self) -> Alarms {
        let tier = self.clone();
        let alarms =
            self.0.connected.wait().map(move |()| stream::iter(tier.raw().map(|engine| engine.alarms())));
        Box::pin(alarms.flatten_stream().flatten())
    }

    fn lifeline(&self) -> Option<Lifeline<'_>> {
        self.raw()?.lifeline()
    }

    fn gone_reason(&self, claim: &ClaimRef) -> Option<Error> {
        self.raw()?.gone_reason(claim).map(|error| self.label(error))
    }

    fn name_warning(&self, name: &Name) -> Option<Finding> {
        self.raw()?.name_warning(name)
    }

    fn times_left(&self, name: &Name) -> Work<Result<TimesLeft>> {
        let (tier, name) = (self.clone(), name.clone());
        Box::pin(async move { tier.connect().await?.engine.times_left(&name).await })
    }

    fn explain_busy(&self, name: &Name) -> Work<Option<String>> {
        self.raw().map_or_else(|| Box::pin(std::future::ready(None)) as _, |engine| engine.explain_busy(name))
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        let tier = self.clone();
        Box::pin(async move {
            tier.connect().await?.engine.setting(change).await.map_err(|error| tier.label(error))
        })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        self.raw()?.jobs()
    }

    fn close_files(&self) -> Work<()> {
        self.raw().map_or_else(|| Box::pin(async {}) as _, |engine| engine.close_files())
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let tier = self.clone();
        Box::pin(async move { tier.connect().await?.engine.examine().await })
    }

    leasehold_core::without!(router);
}

impl fmt::Debug for Tier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tier").field(self.name()).finish()
    }
}
