//! Announces this client's routes on one engine, and reads the other clients' announcements on that engine. One round of both is
//! a *survey*.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use leasehold_core::engine::ClockKind;
use leasehold_core::examine::Finding;
use leasehold_core::examine::Severity;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Client, Engine, Error, ErrorKind, Guard, IfFree, Moment, Name, Query, Result};

use crate::agreement::announcement::{self, OwnRoutes, SeenRoutes};
use crate::agreement::notice::Notice;
use crate::agreement::rivals::{Rival, Rivals};
use crate::agreement::shared::{GRACE, Shared};
use crate::config::Config;
use crate::connection::tier::{OWN_TTL, Tier};
use crate::support::host::SingleFlight;

const SURVEY_INTERVAL: Duration = Duration::from_secs(10);
/// The shorter survey interval. It applies while another client's routes may be blocking this client, or while this client's
/// announcement is missing or out of date.
const URGENT_INTERVAL: Duration = Duration::from_secs(1);
/// How many of the clients with the same routes announce them. A limit keeps the queue short, and with several announcers, the
/// announcement survives when some of them exit.
const ANNOUNCERS: usize = 3;
/// The timeout for acquiring the claims of an announcement. It can be short, because they are read locks, which do not wait for
/// each other.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Watch {
    pub(super) tier: Tier,
    own: OwnRoutes,
    shared: Arc<Shared>,
    surveying: SingleFlight,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Whether this client was already announcing its routes (`Shared::announcing`) during the latest completed survey. `None`
    /// until a survey has completed.
    surveyed: Option<bool>,
    /// Since when the engine has been unresponsive: the start of the oldest survey that it has not answered.
    silent_since: Option<Moment>,
    /// The `Notice` that this client built for itself in the latest survey.
    notice: Option<Notice>,
    /// The claims that carry this client's announcement. The first of them carries the notice.
    guards: Vec<Guard>,
    /// The payloads of `guards`.
    announced: Vec<String>,
    rivals: Rivals,
    /// The error that prevents reading or announcing routes on this engine, if there is one.
    obstacle: Option<Error>,
}

impl Watch {
    pub(super) fn new(tier: &Tier, config: &Config, shared: &Arc<Shared>) -> Self {
        let (tier, own, shared) = (tier.clone(), OwnRoutes::new(config, tier.name()), Arc::clone(shared));
        Self { tier, own, shared, surveying: SingleFlight::default(), state: Mutex::default() }
    }

    /// Surveys the engine at intervals until the router is closed.
    pub(super) async fn run(self: Arc<Self>) {
        let clock = Arc::clone(&self.tier.host().env.clock);
        // An error is not reported here. If the engine is down, the callers that need it get the error from their own survey.
        let mut result = self.first_survey().await;
        let mut due = clock.now() + SURVEY_INTERVAL;
        while clock.in_time(clock.now() + URGENT_INTERVAL, self.shared.closed.wait()).await.is_none() {
            if self.is_urgent() || clock.now() >= due || result.as_ref().is_err_and(Error::is_transient) {
                result = self.survey().await;
                due = clock.now() + SURVEY_INTERVAL;
            }
        }
    }

    fn is_urgent(&self) -> bool {
        let (notice, state) = (self.notice(), self.state.lock().unpoisoned());
        let is_stale = state.notice.as_ref().is_some_and(|last| *last != notice)
            || state.guards.iter().any(|guard| !guard.is_valid());
        !state.rivals.seniors.is_empty()
            || !state.rivals.list.is_empty()
            || is_stale && state.silent_since.is_none()
    }

    /// Waits until the engine has been surveyed once. If this client has begun to lock, only a survey that also announces its
    /// routes counts.
    pub(super) async fn first_survey(self: &Arc<Self>) -> Result<()> {
        while self.state.lock().unpoisoned().surveyed < Some(self.shared.announcing.load(SeqCst)) {
            self.survey().await?;
        }
        Ok(())
    }

    /// The time until which a lock on another engine may wait for the survey of this engine.
    pub(super) fn grace_end(&self, now: Moment) -> Moment {
        self.state.lock().unpoisoned().silent_since.unwrap_or(now) + GRACE
    }

    async fn survey(self: &Arc<Self>) -> Result<()> {
        let watch = Arc::clone(self);
        let step = async move {
            watch.state.lock().unpoisoned().silent_since.get_or_insert(watch.tier.host().env.now());
            let announcing = watch.shared.announcing.load(SeqCst);
            let client = &watch.tier.connect().await?.client;
            watch.identify(announcing).await?;
            let obstacle = match watch.compare(client, announcing).await {
                Err(error) if error.is_transient() => return Err(watch.tier.label(error)),
                result => result.err(),
            };
            let mut state = watch.state.lock().unpoisoned();
            (state.surveyed, state.obstacle, state.silent_since) = (Some(announcing), obstacle, None);
            Ok(())
        };
        self.surveying.run(self.tier.host(), step).await
    }

    /// Reads the engine's identity, a random number that it stores. If another configured engine has the same identity, this then
    /// takes a test lock to find out whether that is the same engine or a clone.
    async fn identify(&self, announcing: bool) -> Result<()> {
        let identity = match self.tier.identify(announcing).await {
            Err(error) if error.is_transient() => return Err(error),
            identity => identity.ok().flatten().filter(|_| announcing),
        };
        let clock = &self.tier.host().env.clock;
        let candidates =
            self.shared.tiers.iter().filter(|other| identity.is_some() && other.identity() == identity);
        // If a probe fails or times out, the two configured engines count as one until the next survey.
        clock.in_time(clock.now() + GRACE, join_all(candidates.map(|other| self.tier.is_same(other)))).await;
        Ok(())
    }

    /// Builds the notice that this client would announce now.
    fn notice(&self) -> Notice {
        let (info, now) = (self.tier.info(), self.tier.host().env.now());
        // On an engine with `ClockKind::Observed`, a client must watch a claim for its whole TTL before it may treat the claim as
        // expired. There, the announcement's TTL is not extended to outlast the locks, because each new client would have to wait
        // for that whole TTL before a dead client's announcement expires.
        let lock_ttls =
            if info.clock == ClockKind::Observed { Duration::ZERO } else { self.shared.lock_ttls.ttl(now) };
        let ttl = lock_ttls.max(OWN_TTL).max(info.ttl_min).min(info.ttl_max);
        Notice {
            digest: self.own.digest,
            since: self.shared.since.load(SeqCst),
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
            engines: self.shared.identities(),
        }
    }

    async fn compare(&self, client: &Client, announcing: bool) -> Result<()> {
        if client.info().own_queues || !client.info().shared {
            return Err(Error::new(
                ErrorKind::Unsupported,
                "compare routes",
                "it does not show other clients' claims",
            ));
        }
        let name = Name::new(&format!("{}#leasehold-routes", crate::OWN_NAME))?;
        let seen = read(client, &name).await?;
        let is_first = !seen.contains_key(&self.own.digest);
        // If no client announces these routes yet, this client is a newcomer and yields to all others, because they may have
        // started to lock meanwhile. That does not apply if this client has already taken a lock: it then keeps its precedence.
        let is_newcomer = is_first && !self.shared.has_locked.load(SeqCst);
        let (notice, seniors) = self.update(seen, is_newcomer);
        if !announcing || !self.is_needed(&notice) || self.shared.closed.is_set() {
            self.state.lock().unpoisoned().guards.clear();
            return Ok(());
        }
        self.announce(client, &name, &notice, &seniors).await?;
        if is_first {
            // Read again after announcing. If two clients announce at the same time, at least one of them then sees the other.
            let (_, seniors) = self.update(read(client, &name).await?, is_newcomer);
            self.announce(client, &name, &notice, &seniors).await?;
        }
        Ok(())
    }

    /// Updates the state from the announcements that were just read. Returns this client's notice, and the digests to which it
    /// yields.
    fn update(&self, seen: BTreeMap<u64, SeenRoutes>, is_newcomer: bool) -> (Notice, BTreeSet<u64>) {
        let (notice, mut state) = (self.notice(), self.state.lock().unpoisoned());
        state.rivals.update(seen, &notice, is_newcomer, self.tier.host().env.now());
        self.shared.rivals_seen.fetch_or(!state.rivals.list.is_empty(), SeqCst);
        let own = state.rivals.seen.get(&self.own.digest);
        let is_shown =
            |guard: &Guard| own.is_some_and(|own| own.notices.iter().any(|(id, ..)| *id == guard.id()));
        if !state.guards.first().is_some_and(is_shown) {
            // This client's notice is not in the queue. The engine may have lost the claims although their guards are still
            // valid, so they must be announced again.
            state.announced.clear();
        }
        let seniors = state.rivals.seniors.clone();
        state.notice = Some(notice.clone());
        drop(state);
        self.adopt_rank();
        (notice, seniors)
    }

    /// Adopts the earliest `since` of the clients that have the same routes and engines, so that their precedence survives when
    /// they are restarted one by one.
    pub(super) fn adopt_rank(&self) {
        let (engines, state) = (self.shared.identities(), self.state.lock().unpoisoned());
        for (.., peer) in state.rivals.seen.get(&self.own.digest).into_iter().flat_map(|own| &own.notices) {
            if engines.len() == self.shared.tiers.len() && peer.engines == engines {
                self.shared.since.fetch_min(peer.since, SeqCst);
            }
        }
    }

    /// Whether this client needs to announce. It need not announce if [`ANNOUNCERS`] claims ahead of its own already announce the
    /// same routes and engines, with a TTL that is at least as long.
    fn is_needed(&self, own: &Notice) -> bool {
        let state = self.state.lock().unpoisoned();
        let notices = state.rivals.seen.get(&own.digest).into_iter().flat_map(|seen| &seen.notices);
        let earlier =
            notices.take_while(|(id, ..)| state.guards.first().is_none_or(|guard| guard.id() != *id));
        earlier.filter(|(.., notice)| notice.ttl_ms >= own.ttl_ms && !notice.conflicts(&own.engines)).count()
            < ANNOUNCERS
    }

    /// Replaces the claims of this client's announcement, unless they are still valid and have the same payloads.
    async fn announce(
        &self,
        client: &Client,
        name: &Name,
        notice: &Notice,
        seniors: &BTreeSet<u64>,
    ) -> Result<()> {
        let payloads = [vec![notice.payload()], self.own.payloads(seniors)].concat();
        let is_current = |state: &State| {
            state.announced == payloads
                && !state.guards.is_empty()
                && state.guards.iter().all(|guard| guard.is_valid())
        };
        if is_current(&self.state.lock().unpoisoned()) {
            return Ok(());
        }
        let reader = client.rwlock(name.as_str())?.ttl(Duration::from_millis(notice.ttl_ms));
        let claim = |payload: &String| {
            let reader = reader.clone().payload(payload);
            async move { reader.read_within(CLAIM_TIMEOUT).await.if_free() }
        };
        // The claim with the notice is acquired before the claims with the routes. If another client saw these routes without a
        // notice, it would yield to them.
        let mut guards = vec![claim(&payloads[0]).await?];
        guards.extend(try_join_all(payloads[1..].iter().map(claim)).await?);
        let mut state = self.state.lock().unpoisoned();
        (state.guards, state.announced) =
            (guards.into_iter().collect::<Option<_>>().unwrap_or_default(), payloads);
        Ok(())
    }

    /// The digest of this client's announcement on this engine.
    pub(super) fn digest(&self) -> u64 {
        self.own.digest
    }

    /// The clients on this engine whose routes take precedence over this client's.
    pub(super) fn rivals(&self) -> Vec<Arc<Rival>> {
        let since = self.shared.since.load(SeqCst);
        let state = self.state.lock().unpoisoned();
        state
            .rivals
            .list
            .iter()
            .filter(|rival| rival.peer_since.is_none_or(|peer| peer < since))
            .cloned()
            .collect()
    }

    /// Whether the latest survey found the announcement with this digest on this engine.
    pub(super) fn shows(&self, digest: u64) -> bool {
        self.state.lock().unpoisoned().rivals.seen.contains_key(&digest)
    }

    /// Whether a survey has been able to read the announcements.
    pub(super) fn shows_clients(&self) -> bool {
        let state = self.state.lock().unpoisoned();
        state.surveyed.is_some() && state.obstacle.is_none()
    }

    /// Whether `owner`, which has the form `HOST:PID`, is a process on this host.
    pub(super) fn is_on_host_of(&self, owner: &str) -> bool {
        let host = |owner: &str| owner.rsplit_once(':').map(|(host, _)| host.to_owned());
        // If the tier is already connected, `connect` completes without waiting.
        let connection =
            self.tier.raw().and_then(|_| futures_util::FutureExt::now_or_never(self.tier.connect()));
        connection.and_then(Result::ok).is_some_and(|own| host(own.client.owner()) == host(owner))
    }

    pub(super) fn warning(&self) -> Option<Finding> {
        let obstacle = self.state.lock().unpoisoned().obstacle.clone()?;
        let problem = format!("clients with different routes cannot be detected on this engine: {obstacle}");
        Some(
            Finding::new(
                "route",
                Severity::Warning,
                problem,
                "make sure that all clients have the same routes",
            )
            .of(self.tier.name()),
        )
    }

    pub(super) async fn withdraw(self: &Arc<Self>) {
        // Wait for a survey that is in flight, because it may be about to announce.
        if self.tier.raw().is_some() {
            drop(self.surveying.run(self.tier.host(), async { Ok(()) }).await);
        }
        let guards = std::mem::take(&mut self.state.lock().unpoisoned().guards);
        join_all(guards.into_iter().map(Guard::release)).await;
    }
}

async fn read(client: &Client, name: &Name) -> Result<BTreeMap<u64, SeenRoutes>> {
    let queue = client.inspect(Query::exactly(name)).await?.queue(name);
    Ok(queue.map(|queue| announcement::read(&queue.claims)).unwrap_or_default())
}
