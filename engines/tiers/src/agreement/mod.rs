//! Detects clients whose routes give a name another home.
//!
//! Each client [announces](announcement) its routes on every engine that it can reach, and [watches](watch) what the others
//! announce. It refuses the names that it would place differently from a client that was there first.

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
use leasehold_core::kit::Work;
use leasehold_core::{Engine, Moment, Name, Result};

use crate::config::Config;
use crate::connection::tier::OWN_TTL;
use crate::routing::home::Home;
use crate::routing::table::Table;
use crate::support::host::{Host, lock};
use comparison::Meeting;
use shared::{GRACE, Shared};
use watch::Watch;

/// An announcement's TTL, and time for the surveys before and after it.
const OBSERVATION: Duration = OWN_TTL.saturating_add(Duration::from_secs(5));

pub(crate) struct Agreement {
    host: Host,
    watches: Vec<Arc<Watch>>,
    shared: Arc<Shared>,
    /// When the watches started.
    started: OnceLock<Moment>,
    /// When a caller with a timeout can wait no longer for the engines that are not its own.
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

    /// Starts the surveys in the background, unless they run.
    pub(crate) fn start(&self) {
        self.started.get_or_init(|| {
            self.watches
                .iter()
                .for_each(|watch| self.host.connector.spawn(Box::pin(Arc::clone(watch).run())));
            self.host.env.now()
        });
    }

    /// Has the announcements outlast a claim with this TTL.
    pub(crate) fn note_ttl(&self, ttl: Duration) {
        self.shared.cover.note(ttl);
    }

    /// Leaves a caller with this timeout half of it for its own engine.
    pub(crate) fn note_timeout(&self, timeout: Duration) {
        if timeout < 2 * GRACE {
            let mut end = lock(&self.grace_end);
            *end = (*end).min(self.host.env.now() + timeout / 2);
        }
    }

    /// Has the surveys announce this client's routes from now on. Returns true the first time.
    pub(crate) fn announce(&self) -> bool {
        self.shared.since.fetch_min(self.host.env.clock.wall_micros(), SeqCst);
        !self.shared.announcing.swap(true, SeqCst)
    }

    /// Waits until this home's engines have been surveyed. The other engines get `patience`, unless they have been silent for the grace period.
    pub(crate) async fn survey(&self, home: &Home, patience: Duration) -> Result<()> {
        let clock = &self.host.env.clock;
        self.start();
        let (own, others): (Vec<_>, Vec<_>) =
            self.watches.iter().partition(|watch| home.tiers.iter().any(|tier| tier.is(&watch.tier)));
        let now = clock.now();
        let end = (now + patience).min(*lock(&self.grace_end));
        let others = others
            .into_iter()
            .map(|watch| clock.in_time(watch.grace_end(now).min(end), watch.first_survey()));
        join(try_join_all(own.into_iter().map(Watch::first_survey)), join_all(others)).await.0?;
        // The identities of all engines are known only now.
        self.watches.iter().for_each(|watch| watch.inherit());
        Ok(())
    }

    /// Lets a claim through, unless an earlier client places its name elsewhere.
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
            .try_for_each(|rival| Meeting { watches: &self.watches, here, rival }.check(name, config))
    }

    /// Like [`check`](Self::check), but first outwaits an announcement that may be a dead client's. An engine with an observed clock
    /// shows that to each new client for one TTL, so short-lived clients would be refused for ever.
    pub(crate) async fn settle(&self, name: &Name, config: &Config) -> Result<()> {
        let clock = &self.host.env.clock;
        let until = self.started.get().map_or(Moment::BOOT, |&started| started + OBSERVATION);
        let observed = self.watches.iter().filter(|watch| watch.tier.info().clock == ClockKind::Observed);
        while clock.now() < until && observed.clone().any(|watch| self.check_on(watch, name, config).is_err())
        {
            clock.sleep_until(clock.now() + GRACE).await;
        }
        self.check(name, config)
    }

    /// What keeps this client from seeing the others' routes.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.watches.iter().filter_map(|watch| watch.warning())
    }

    /// Withdraws the announcements, which would otherwise hold up a changed configuration until they expire.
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
