//! Announces this client's routes on one engine, and follows the announcements of the others there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use leasehold_core::{ClaimId, Client, Error, ErrorKind, Guard, Name, Query, Result};

use crate::agreement::Flags;
use crate::agreement::announcement::{self, Own, Seen};
use crate::agreement::dispute::Stance;
use crate::config::Config;
use crate::host::{Flight, lock};
use crate::tier::Tier;

const SURVEY_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while other routes may be holding up this client.
const RIVAL_INTERVAL: Duration = Duration::from_secs(1);
/// How many clients make the same announcement. This keeps the queue short, and survives the exit of some.
const ANNOUNCERS: usize = 3;
/// How long an announcement may wait for its claims. Readers do not queue behind each other.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Watch {
    pub(super) tier: Tier,
    own: Own,
    flags: Arc<Flags>,
    surveying: Flight,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Whether a survey has been completed, and whether it announced.
    surveyed: Option<bool>,
    guards: Vec<Guard>,
    /// The digests that were here before this client's. Later ones yield to this client instead.
    seniors: BTreeSet<u64>,
    /// The seniors that `guards` name.
    announced: BTreeSet<u64>,
    rivals: Vec<Rival>,
    /// Why this engine does not allow the comparison.
    obstacle: Option<Error>,
}

/// The routes of a senior client.
struct Rival {
    config: Config,
    here: String,
    owner: Arc<str>,
}

impl Watch {
    pub(super) fn new(tier: &Tier, config: &Config, flags: &Arc<Flags>) -> Self {
        let (tier, own, flags) = (tier.clone(), Own::new(config, tier.name()), Arc::clone(flags));
        Self { tier, own, flags, surveying: Flight::default(), state: Mutex::default() }
    }

    /// Surveys the engine at intervals until the router is closed.
    pub(super) async fn run(self: Arc<Self>) {
        let clock = Arc::clone(&self.tier.host().env.clock);
        let mut slept = Duration::ZERO;
        while clock.in_time(clock.now() + RIVAL_INTERVAL, self.flags.closed.wait()).await.is_none() {
            slept += RIVAL_INTERVAL;
            if slept >= SURVEY_INTERVAL || !lock(&self.state).seniors.is_empty() {
                // An engine that is down is reported to the callers that need it.
                drop(self.survey().await);
                slept = Duration::ZERO;
            }
        }
    }

    /// Waits until the engine has been surveyed once, with an announcement if the client has begun to lock.
    pub(super) async fn first_survey(self: &Arc<Self>) -> Result<()> {
        while lock(&self.state).surveyed < Some(self.flags.announcing.load(SeqCst)) {
            self.survey().await?;
        }
        Ok(())
    }

    async fn survey(self: &Arc<Self>) -> Result<()> {
        let watch = Arc::clone(self);
        let step = async move {
            let announcing = watch.flags.announcing.load(SeqCst);
            let client = &watch.tier.connect().await?.client;
            let obstacle = match watch.compare(client, announcing).await {
                Err(error) if error.is_transient() => return Err(watch.tier.blame(error)),
                result => result.err(),
            };
            let mut state = lock(&watch.state);
            (state.surveyed, state.obstacle) = (Some(announcing), obstacle);
            Ok(())
        };
        self.surveying.run(self.tier.host(), step).await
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
        let announcers = seen.get(&self.own.digest).map_or(&[][..], |own| &own.clients);
        // A client that arrived while these routes were not announced has not seen them.
        let seniors = self.note(&seen, announcers.is_empty());
        let first = &announcers[..announcers.len().min(ANNOUNCERS)];
        let is_needed = first.len() < ANNOUNCERS || self.is_among(first);
        if !announcing || !is_needed || self.flags.closed.is_set() {
            lock(&self.state).guards.clear();
            return Ok(());
        }
        self.announce(client, &name, seniors).await?;
        if announcers.is_empty() {
            // Of two clients that announce at once, at least one sees the other now.
            let seniors = self.note(&read(client, &name).await?, true);
            self.announce(client, &name, seniors).await?;
        }
        Ok(())
    }

    fn is_among(&self, announcers: &[ClaimId]) -> bool {
        lock(&self.state).guards.first().is_some_and(|guard| announcers.contains(&guard.id()))
    }

    /// Replaces this client's claims, unless they are valid and name these seniors.
    async fn announce(&self, client: &Client, name: &Name, seniors: BTreeSet<u64>) -> Result<()> {
        let is_current = |state: &State| {
            state.announced == seniors
                && !state.guards.is_empty()
                && state.guards.iter().all(|guard| guard.is_valid())
        };
        if is_current(&lock(&self.state)) {
            return Ok(());
        }
        let reader = client.rwlock(name.as_str())?;
        let claim = |payload: String| {
            let reader = reader.clone().payload(&payload);
            async move { reader.read_timeout(CLAIM_TIMEOUT).await }
        };
        let guards = try_join_all(self.own.payloads(&seniors).into_iter().map(claim)).await?;
        let mut state = lock(&self.state);
        (state.guards, state.announced) =
            (guards.into_iter().collect::<Option<_>>().unwrap_or_default(), seniors);
        Ok(())
    }

    /// Updates the seniors and returns them: all announcements if these routes are new here, and otherwise those that this client
    /// or another with the same routes has yielded to.
    fn note(&self, seen: &BTreeMap<u64, Seen>, is_new: bool) -> BTreeSet<u64> {
        let mut state = lock(&self.state);
        let own = seen.get(&self.own.digest);
        let is_senior = |digest: u64| {
            is_new || state.seniors.contains(&digest) || own.is_some_and(|own| own.yields_to(digest))
        };
        // A client whose announcement is incomplete is still to read the queue again, and then yields to this one.
        let seniors: Vec<_> = seen
            .iter()
            .filter(|&(&digest, seen)| digest != self.own.digest && is_senior(digest) && seen.is_complete())
            .collect();
        state.seniors = seniors.iter().map(|(digest, _)| **digest).collect();
        let rival = |seen: &Seen| {
            seen.routes().map(|(config, here)| Rival { config, here, owner: Arc::clone(&seen.owner) })
        };
        state.rivals = seniors.into_iter().filter_map(|(_, seen)| rival(seen)).collect();
        self.flags.rivals_seen.fetch_or(!state.rivals.is_empty(), SeqCst);
        state.seniors.clone()
    }

    pub(super) fn check(&self, name: &Name, config: &Config) -> Result<()> {
        let state = lock(&self.state);
        for rival in &state.rivals {
            let Some(own) = Stance::new(config, config.region.as_deref(), self.tier.name(), name) else {
                continue;
            };
            // A per-region name is meant to have a home in each region.
            let per_region = config.locate(name).is_ok_and(|at| config.routes[at.route].is_per_region());
            let region = if per_region { &config.region } else { &rival.config.region };
            let theirs = Stance::new(&rival.config, region.as_deref(), &rival.here, name);
            if let Some(theirs) = theirs.filter(|theirs| own.disputes(theirs)) {
                let message = format!(
                    "routes disagree, which could give this lock two holders: this client holds it {}, and the running client `{}` \
                     {}. Give all clients the same routes, and change a route's engines with a `move`, one phase at a time",
                    own.description,
                    rival.owner.escape_debug(),
                    theirs.description.escape_debug()
                );
                return Err(self.tier.blame(Error::new(ErrorKind::Refused, "lock", message)));
            }
        }
        Ok(())
    }

    pub(super) fn warning(&self) -> Option<String> {
        let obstacle = lock(&self.state).obstacle.clone()?;
        Some(format!(
            "{}: clients with different routes cannot be detected on this engine: {obstacle}",
            self.tier.name()
        ))
    }

    pub(super) async fn withdraw(self: &Arc<Self>) {
        // A survey that is in flight may be about to announce.
        if self.tier.raw().is_some() {
            drop(self.surveying.run(self.tier.host(), async { Ok(()) }).await);
        }
        let guards = std::mem::take(&mut lock(&self.state).guards);
        join_all(guards.into_iter().map(Guard::release)).await;
    }
}

async fn read(client: &Client, name: &Name) -> Result<BTreeMap<u64, Seen>> {
    let queue = client.inspect(Query::exactly(name)).await?.queue(name);
    Ok(queue.map(|queue| announcement::read(&queue.claims)).unwrap_or_default())
}
