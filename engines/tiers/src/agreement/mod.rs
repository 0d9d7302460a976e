//! Detects clients whose routes put the same lock name on different engines, which could give that lock two holders.
//!
//! Each client *announces* its routes on every engine that it can reach, in the payloads of read locks. It also *surveys* each
//! engine periodically: it reads the other clients' announcements, and updates its own. If two clients route a name differently,
//! the one that came later *yields*: it refuses to lock that name.
//!
//! - `comparison`: compares this client's routing of a name with an earlier client's.
//! - `watch`: the background task that surveys one engine.
//! - `rivals`: decides which of the announcements on one engine came before this client's.
//! - `dispute`: decides whether two routings of a name conflict on one engine.
//! - `shared`: the state that all watches of a client share.
//! - `announcement`, `notice`: the formats of the payloads.
//! - `ttl`: the TTL that an announcement needs.

mod announcement;
mod comparison;
mod dispute;
mod notice;
mod rivals;
mod shared;
mod ttl;
mod watch;

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::{join, join_all, try_join_all};
use leasehold_core::engine::ClockKind;
use leasehold_core::examine::Finding;
use leasehold_core::kit::Work;
use leasehold_core::{Engine, Moment, Name, Result};

use crate::config::Config;
use crate::connection::tier::OWN_TTL;
use crate::routing::home::Home;
use crate::routing::table::Table;
use crate::support::host::Host;
use comparison::Comparison;
use leasehold_core::sync::Unpoisoned;
use shared::{GRACE, Shared};
use watch::Watch;

/// How long a new client waits for a dead client's announcement to expire: the announcement's TTL, plus time for one survey
/// before and one after it.
const EXPIRY_WAIT: Duration = OWN_TTL.saturating_add(Duration::from_secs(5));

pub(crate) struct Agreement {
    host: Host,
    watches: Vec<Arc<Watch>>,
    shared: Arc<Shared>,
    /// When the background tasks that survey the engines were started.
    started: OnceLock<Moment>,
    /// Before a client's first lock, it also waits for the surveys of the engines that do not hold that lock. That wait ends at
    /// this time at the latest. `note_timeout` moves it earlier for a caller with a short timeout.
    grace_end: Mutex<Moment>,
}

impl Agreement {
    pub(crate) fn new(table: &Table, host: Host) -> Self {
        let tiers = table.reachable().cloned().collect();
        let shared = Arc::new(Shared { tiers, since: u64::MAX.into(), ..Shared::default() });
        let watches =
            shared.tiers.iter().map(|tier| Arc::new(Watch::new(tier, &table.config, &shared))).collect();
        Self { host, watches, shared, started: OnceLock::new(), grace_end: Mutex::new(Moment::NEVER) }
    }

    /// Starts the surveys in the background, unless they are already running.
    pub(crate) fn start(&self) {
        self.started.get_or_init(|| {
            self.watches
                .iter()
                .for_each(|watch| self.host.connector.spawn(Box::pin(Arc::clone(watch).run())));
            self.host.env.now()
        });
    }

    /// Records the TTL of a claim, so that this client's announcements get a TTL that outlasts the claim.
    pub(crate) fn note_ttl(&self, ttl: Duration) {
        self.shared.lock_ttls.note(ttl);
    }

    /// Limits the wait for the surveys of engines that do not hold the lock to half of a caller's timeout, so that the other half
    /// remains for the lock's own engine.
    pub(crate) fn note_timeout(&self, timeout: Duration) {
        if timeout < 2 * GRACE {
            let mut end = self.grace_end.lock().unpoisoned();
            *end = (*end).min(self.host.env.now() + timeout / 2);
        }
    }

    /// Makes the surveys announce this client's routes from now on. Returns true on the first call.
    pub(crate) fn announce(&self) -> bool {
        self.shared.since.fetch_min(self.host.env.clock.wall_micros(), SeqCst);
        !self.shared.announcing.swap(true, SeqCst)
    }

    /// Waits until the engines that hold the locks of `home` have been surveyed, that is, until this client has read the other
    /// clients' routes on them. It also waits for the other engines, but for at most `max_wait`, and not for one that has already
    /// been unresponsive for [`GRACE`].
    pub(crate) async fn survey(&self, home: &Home, max_wait: Duration) -> Result<()> {
        let clock = &self.host.env.clock;
        self.start();
        let (own, others): (Vec<_>, Vec<_>) =
            self.watches.iter().partition(|watch| home.tiers.iter().any(|tier| tier.is(&watch.tier)));
        let now = clock.now();
        let end = (now + max_wait).min(*self.grace_end.lock().unpoisoned());
        let others = others
            .into_iter()
            .map(|watch| clock.in_time(watch.grace_end(now).min(end), watch.first_survey()));
        join(try_join_all(own.into_iter().map(Watch::first_survey)), join_all(others)).await.0?;
        // `adopt_rank` takes over the start time of earlier clients with the same routes and engines. To recognize those clients,
        // it needs the identities of all engines, which are known only after these surveys.
        self.watches.iter().for_each(|watch| watch.adopt_rank());
        Ok(())
    }

    /// Admits a claim, unless an earlier client routes its lock name to another engine.
    pub(crate) fn admit(&self, name: &Name, config: &Config) -> Result<()> {
        self.check(name, config)?;
        if !self.shared.has_locked.load(SeqCst) {
            self.shared.has_locked.store(true, SeqCst);
        }
        Ok(())
    }

    fn check(&self, name: &Name, config: &Config) -> Result<()> {
        if !self.shared.rivals_seen.load(SeqCst) {
            return Ok(());
        }
        self.watches.iter().try_for_each(|watch| self.check_on(watch, name, config))
    }

    fn check_on(&self, here: &Watch, name: &Name, config: &Config) -> Result<()> {
        here.rivals()
            .iter()
            .try_for_each(|rival| Comparison { watches: &self.watches, here, rival }.check(name, config))
    }

    /// Like [`check`](Self::check), but if a conflicting announcement may belong to a dead client, this first waits for it to
    /// expire. On an engine with [`ClockKind::Observed`], each new client sees such an announcement for a whole TTL, so without
    /// the wait, short-lived clients would always be refused.
    pub(crate) async fn check_or_wait(&self, name: &Name, config: &Config) -> Result<()> {
        let clock = &self.host.env.clock;
        let until = self.started.get().map_or(Moment::BOOT, |&started| started + EXPIRY_WAIT);
        let observed = self.watches.iter().filter(|watch| watch.tier.info().clock == ClockKind::Observed);
        while clock.now() < until && observed.clone().any(|watch| self.check_on(watch, name, config).is_err())
        {
            clock.sleep_until(clock.now() + GRACE).await;
        }
        self.check(name, config)
    }

    /// One warning for each engine on which this client cannot see the routes of other clients.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = Finding> {
        self.watches.iter().filter_map(|watch| watch.warning())
    }

    /// Withdraws this client's announcements. Otherwise they would block clients with a changed configuration until they expire.
    pub(crate) fn close(&self) -> Work<()> {
        self.shared.closed.set();
        let (clock, watches) = (Arc::clone(&self.host.env.clock), self.watches.clone());
        Box::pin(async move {
            clock.in_time(clock.now() + GRACE, join_all(watches.iter().map(|watch| watch.withdraw()))).await;
        })
    }
}

impl Drop for Agreement {
    fn drop(&mut self) {
        self.shared.closed.set();
    }
}
