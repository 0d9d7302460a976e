//! One configured engine. It connects at its first request, and adds the stored offsets to its tokens.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use leasehold_core::credentials::Credentials;
use leasehold_core::engine::{Alarms, Left, Lifeline, Swap, TimesLeft, TokensRise};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::{
    Batch, Claim, ClaimRef, Client, Engine, EngineInfo, Error, ErrorKind, Hint, Hints, Leave, Name, Page,
    Query, Refresh, Reply, Result, Standing,
};

use crate::config::EngineUrl;
use crate::connection::cache::Cache;
use crate::schema::record::Shift;
use crate::support::batch::{Verb, fail_all};
use crate::support::host::{Flight, Host, Signal, lock};

/// The TTL of the router's own claims, if the engine allows it.
pub(crate) const OWN_TTL: Duration = Duration::from_secs(10);

/// A handle to one configured engine. Clones share the connection.
#[derive(Clone)]
pub(crate) struct Tier(Arc<Inner>);

struct Inner {
    name: Arc<str>,
    url: EngineUrl,
    credentials: Credentials,
    defaults: EngineInfo,
    host: Host,
    connecting: Flight,
    connection: OnceLock<Connection>,
    connected: Signal,
    cache: Cache,
    /// Whether this tier and those of these names are one engine, as far as that has been proved.
    proofs: Mutex<BTreeMap<Arc<str>, bool>>,
}

pub(crate) struct Connection {
    /// The engine itself, without offsets.
    pub(crate) engine: Arc<dyn Engine>,
    /// A client of that engine, for the router's own claims.
    pub(crate) client: Client,
}

/// A client sees only this configuration's routes, so it would not apply the fencing rule of a lock service behind them.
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
            defaults: host.connector.describe(&url.0).map_err(|error| error.with("tier", name))?,
            host: host.clone(),
            connecting: Flight::default(),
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

    /// Whether all names share one counter. A cluster with a single member reports weaker tokens than its kind, but counts alike.
    pub(crate) fn has_one_counter(&self) -> bool {
        [self.info(), &self.0.defaults].iter().any(|info| info.tokens_rise == TokensRise::Consensus)
    }

    pub(crate) fn cache(&self) -> &Cache {
        &self.0.cache
    }

    /// The earlier result of [`is_same`](Self::is_same).
    pub(crate) fn proof(&self, other: &Self) -> Option<bool> {
        lock(&self.0.proofs).get(other.name()).copied()
    }

    pub(crate) fn note_proof(&self, other: &Self, same: bool) {
        lock(&self.0.proofs).insert(Arc::clone(other.name()), same);
    }

    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Adds this tier's name to an error.
    pub(crate) fn blame(&self, error: Error) -> Error {
        if error.context().any(|(what, _)| what == "tier") { error } else { error.with("tier", self.name()) }
    }

    /// The engine without offsets, once it is connected.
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
                .map_err(|error| self.blame(error))?;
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

    /// Sends a request, and shifts the tokens in its reply.
    fn standings<I: Clone + Send + Sync + 'static>(
        &self,
        items: &[I],
        name: fn(&I) -> &Name,
        send: Verb<I>,
    ) -> Reply<Standing> {
        if let Some(engine) = self.raw().filter(|_| self.is_unmoved()) {
            return send(&**engine, items);
        }
        let (Some(engine), Some(record)) = (self.raw(), self.known_record()) else {
            let (tier, items) = (self.clone(), items.to_vec());
            return Reply::later(async move {
                match tier.record().await {
                    Ok(_) => tier.standings(&items, name, send).await,
                    Err(error) => fail_all(items.len(), &error),
                }
            });
        };
        let reply = send(&**engine, items);
        let shifts: Batch<Shift> = items.iter().map(|item| record.shift(name(item))).collect();
        Reply::later(reply.map(|answers| {
            answers.into_iter().zip(shifts).map(|(answer, shift)| shift.standing(answer?)).collect()
        }))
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
        self.standings(claims, |ask| &ask.claim.name, |engine, claims| engine.refresh(claims))
    }

    fn leave(&self, claims: &[Leave]) -> Reply<()> {
        self.leave_checked(claims).map_each(drop)
    }

    fn leave_checked(&self, claims: &[Leave]) -> Reply<Left> {
        if let Some(engine) = self.raw() {
            return engine.leave_checked(claims);
        }
        let (tier, claims) = (self.clone(), claims.to_vec());
        Reply::later(async move {
            match tier.connect().await {
                Ok(connection) => connection.engine.leave_checked(&claims).await,
                Err(error) => fail_all(claims.len(), &error),
            }
        })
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

    fn inspect(&self, query: Query) -> Work<Result<Page>> {
        let tier = self.clone();
        Box::pin(async move {
            tier.make_current().await?;
            let record = tier.record().await?;
            let mut page =
                tier.connect().await?.engine.inspect(query).await.map_err(|error| tier.blame(error))?;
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
        self.raw()?.gone_reason(claim).map(|error| self.blame(error))
    }

    fn name_warning(&self, name: &Name) -> Option<String> {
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
            tier.connect().await?.engine.setting(change).await.map_err(|error| tier.blame(error))
        })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        self.raw()?.jobs()
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let tier = self.clone();
        Box::pin(async move { tier.connect().await?.engine.examine().await })
    }
}

impl fmt::Debug for Tier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tier").field(self.name()).finish()
    }
}
