//! The engines from which one page of a listing is read. Each is read once, however many routes and homes use it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use futures_util::future::try_join_all;
use leasehold_core::job::LISTING_KEY;
use leasehold_core::{ListingHandle, Result};

use crate::config::Phase;
use crate::connection::tier::Tier;
use crate::moving::plan::Plan;
use crate::routing::home::Home;

/// What is listed.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Listed {
    Locks,
    Jobs,
}

impl Listed {
    /// The home's move, if its cut-over decides which engine is listed: the old one before it, and the new one after it.
    fn plan(self, home: &Home) -> Option<&Arc<Plan>> {
        let (phase, plan) = home.resolved.moving.as_ref()?;
        (*phase == Phase::Both || *phase == Phase::New && self == Self::Jobs).then_some(plan)
    }

    /// The key under which a listing's handle has its [`Kept`].
    fn key(self) -> &'static Arc<()> {
        static LOCKS_KEY: LazyLock<Arc<()>> = LazyLock::new(Arc::default);
        if self == Self::Jobs { &LISTING_KEY } else { &LOCKS_KEY }
    }
}

/// What one listing keeps between its pages.
#[derive(Clone, Default)]
struct Kept {
    /// The new engines that have not been cut over: the address of each one's plan, and its name.
    pending: BTreeSet<(usize, Arc<str>)>,
    /// A handle for each engine, by name.
    handles: BTreeMap<Arc<str>, ListingHandle>,
}

pub(crate) struct Sources<'a> {
    listed: Listed,
    tiers: BTreeMap<&'a str, &'a Tier>,
    handle: Option<&'a ListingHandle>,
    kept: Kept,
}

impl<'a> Sources<'a> {
    /// Finds the engines for these [sample homes](super::table::Table::homes), and for all others of their routes.
    pub(crate) async fn find(
        listed: Listed,
        homes: &[&'a Home],
        handle: Option<&'a ListingHandle>,
    ) -> Result<Self> {
        let (mut tiers, mut targets) = (Vec::new(), BTreeMap::new());
        for &home in homes {
            match listed.plan(home) {
                Some(plan) => drop(targets.insert(target(plan, &home.new), (plan, &home.new))),
                None => tiers.push(&home.tiers[0]),
            }
        }
        let reads: Vec<_> = targets.values().map(|(plan, new)| plan.is_cut_over(new)).collect();
        let are_done = try_join_all(reads).await?;
        // For each move with a pending engine, whether all of its old engines can be listed.
        let (mut pending, mut is_on_old) = (BTreeSet::new(), BTreeMap::new());
        for ((key, (plan, new)), is_done) in targets.into_iter().zip(are_done) {
            if !is_done && !is_on_old.contains_key(&key.0) {
                tiers.extend(&plan.from);
                let reads: Vec<_> =
                    plan.from.iter().filter(|_| listed == Listed::Jobs).map(Tier::has_jobs).collect();
                let have_jobs = try_join_all(reads).await?;
                is_on_old.insert(key.0, !have_jobs.contains(&false));
            }
            tiers.extend((is_done || is_on_old.get(&key.0) == Some(&false)).then_some(new));
            pending.extend((!is_done).then_some(key));
        }
        // A cut-over starts the listing again, because what the new engine has kept lacks what was copied to it.
        let kept = handle
            .and_then(|handle| handle.recall::<_, Kept>(listed.key()))
            .filter(|kept| kept.pending == pending);
        let mut kept = kept.map_or_else(|| Kept { pending, ..Kept::default() }, Arc::unwrap_or_clone);
        let tiers: BTreeMap<_, _> = tiers.into_iter().map(|tier| (&**tier.name(), tier)).collect();
        for tier in tiers.values().filter(|_| handle.is_some()) {
            kept.handles.entry(Arc::clone(tier.name())).or_default();
        }
        Ok(Self { listed, tiers, handle, kept })
    }

    /// Each engine, with the handle for its page.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Tier, Option<&ListingHandle>)> {
        self.tiers.iter().map(|(name, tier)| (*tier, self.kept.handles.get(*name)))
    }

    /// Whether the names of `home` are listed from `tier`. Other engines may have outdated copies.
    pub(crate) fn is_source(&self, home: &Home, tier: &Tier) -> bool {
        let Some(plan) = self.listed.plan(home) else { return home.tiers[0].is(tier) };
        // If the old engine cannot store job records, they are on the new one from the start.
        let is_on_old = self.kept.pending.contains(&target(plan, &home.new))
            && (self.listed == Listed::Locks || home.old.raw().is_some_and(|old| old.jobs().is_some()));
        tier.is(if is_on_old { &home.old } else { &home.new })
    }
}

impl Drop for Sources<'_> {
    fn drop(&mut self) {
        if let Some(handle) = self.handle {
            let bytes = self.kept.handles.values().map(ListingHandle::bytes).sum();
            handle.keep(self.listed.key(), std::mem::take(&mut self.kept), bytes);
        }
    }
}

fn target(plan: &Arc<Plan>, new: &Tier) -> (usize, Arc<str>) {
    (Arc::as_ptr(plan).addr(), Arc::clone(new.name()))
}
