//! Detects clients whose routes give a name another home.
//!
//! Each client [announces](announcement) its routes on every engine that it can reach, and [watches](watch) what the others
//! announce. It refuses the names that it would place differently from a client that was there first.

mod announcement;
mod dispute;
mod watch;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{join, join_all, try_join_all};
use leasehold_core::engine::ClockKind;
use leasehold_core::kit::Work;
use leasehold_core::{Engine, Moment, Name, Result};

use crate::config::Config;
use crate::home::Home;
use crate::host::{Host, Signal};
use crate::table::Table;
use crate::tier::OWN_TTL;
use watch::Watch;

/// How long a client's first lock waits for the engines that are not its own, and `close` for any engine.
const GRACE: Duration = Duration::from_secs(1);
/// An announcement's TTL, and time for the surveys before and after it.
const OBSERVATION: Duration = OWN_TTL.saturating_add(Duration::from_secs(5));

pub(crate) struct Agreement {
    host: Host,
    watches: Vec<Arc<Watch>>,
    flags: Arc<Flags>,
    /// When the watches started.
    started: OnceLock<Moment>,
}

#[derive(Default)]
struct Flags {
    /// Set by the first `join`. A client that only inspects or checks announces nothing.
    announcing: AtomicBool,
    /// Set once any watch has seen other routes, so that clients which agree skip the comparison.
    rivals_seen: AtomicBool,
    closed: Signal,
}

impl Agreement {
    pub(crate) fn new(table: &Table, host: Host) -> Self {
        let flags = Arc::<Flags>::default();
        let watches =
            table.reachable().map(|tier| Arc::new(Watch::new(tier, &table.config, &flags))).collect();
        Self { host, watches, flags, started: OnceLock::new() }
    }

    /// Has the surveys announce this client's routes from now on. Returns true the first time.
    pub(crate) fn announce(&self) -> bool {
        !self.flags.announcing.swap(true, SeqCst)
    }

    /// Waits until this home's engines have been surveyed. The other engines get `patience`, within the client's grace period.
    pub(crate) async fn survey(&self, home: &Home, patience: Duration) -> Result<()> {
        let clock = &self.host.env.clock;
        let started = *self.started.get_or_init(|| {
            self.watches
                .iter()
                .for_each(|watch| self.host.connector.spawn(Box::pin(Arc::clone(watch).run())));
            clock.now()
        });
        let (own, others): (Vec<_>, Vec<_>) =
            self.watches.iter().partition(|watch| home.tiers.iter().any(|tier| tier.is(&watch.tier)));
        let others = join_all(others.into_iter().map(Watch::first_survey));
        let others = clock.in_time((started + GRACE).min(clock.now() + patience), others);
        join(try_join_all(own.into_iter().map(Watch::first_survey)), others).await.0.map(drop)
    }

    /// Refuses a name that an earlier client places elsewhere.
    pub(crate) fn check(&self, name: &Name, config: &Config) -> Result<()> {
        if !self.flags.rivals_seen.load(SeqCst) {
            return Ok(());
        }
        self.watches.iter().try_for_each(|watch| watch.check(name, config))
    }

    /// Like [`check`](Self::check), but first outwaits an announcement that may be a dead client's. An engine with an observed clock
    /// shows that to each new client for one TTL, so short-lived clients would be refused for ever.
    pub(crate) async fn settle(&self, name: &Name, config: &Config) -> Result<()> {
        let clock = &self.host.env.clock;
        let until = self.started.get().map_or(Moment::BOOT, |&started| started + OBSERVATION);
        let observed = self.watches.iter().filter(|watch| watch.tier.info().clock == ClockKind::Observed);
        while clock.now() < until && observed.clone().any(|watch| watch.check(name, config).is_err()) {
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
        self.flags.closed.set();
        let (clock, watches) = (Arc::clone(&self.host.env.clock), self.watches.clone());
        Box::pin(async move {
            clock.in_time(clock.now() + GRACE, join_all(watches.iter().map(|watch| watch.withdraw()))).await;
        })
    }
}

impl Drop for Agreement {
    fn drop(&mut self) {
        self.flags.closed.set();
    }
}
