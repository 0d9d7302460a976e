//! Interprets an engine's stored move record for a configured move or route.

use leasehold_core::Name;

use crate::connection::tier::Tier;
use crate::moving::plan::{Plan, names};
use crate::schema::entry::{Entry, State};
use crate::schema::record::{Record, Shift};
use crate::schema::scope::Scope;

impl Entry {
    pub(super) fn new(plan: &Plan, state: State) -> Self {
        let identities = plan.tiers().filter_map(|tier| Some((tier.name().to_string(), tier.identity()?)));
        let (from, to, identities) = (names(&plan.from), names(&plan.to), identities.collect());
        Self { from, to, identities, state, ..Self::blank(plan.scope.clone()) }
    }

    /// Whether this entry, which `here` stores, lets its names live on `engines`. `here` is one of them.
    pub(super) fn allows(&self, engines: &[Tier], here: &Tier) -> bool {
        let home = match self.status() {
            Some(State::Pending) => &self.from,
            Some(State::Done) => &self.to,
            Some(State::Retired) => return false,
            Some(State::Superseded) | None => return true,
        };
        match &home[..] {
            [only] => engines.len() == 1 && (self.status() == Some(State::Done) || self.means(only, here)),
            shards => same_shards(shards, engines) && self.means(here.name(), here),
        }
    }

    /// Whether this entry, which a new engine of `plan` stores, has the same new engines. A single one is that engine itself.
    pub(super) fn has_targets_of(&self, plan: &Plan) -> bool {
        self.to.len() == 1 && plan.to.len() == 1 || same_shards(&self.to, &plan.to)
    }

    /// Whether this entry, which an old engine of `plan` stores, sends its names to the new engines, of which `new` is one.
    pub(super) fn leads_to(&self, plan: &Plan, new: &Tier) -> bool {
        self.has_targets_of(plan)
            && self.means(if let [only] = &self.to[..] { only } else { new.name() }, new)
    }

    /// Whether one of this entry's engine names stands for this tier.
    fn means(&self, name: &str, tier: &Tier) -> bool {
        if self.identities.is_empty() {
            return name == &**tier.name();
        }
        self.identities.get(name).is_some_and(|identity| tier.identity().as_ref() == Some(identity))
    }
}

/// Shards are compared by name, because their names decide which of them has a lock.
fn same_shards(names: &[String], tiers: &[Tier]) -> bool {
    names.iter().map(String::as_str).eq(tiers.iter().map(|tier| &**tier.name()))
}

impl Record {
    /// The latest entry by which some names of the scope do not live on `engines`. `here` has this record.
    pub(super) fn objector(&self, scope: &Scope, engines: &[Tier], here: &Tier) -> Option<&Entry> {
        let mut later: Vec<&Entry> = Vec::new();
        for entry in self.overlapping(scope).rev() {
            let is_replaced =
                later.iter().any(|later| later.scope.covers(scope) || later.scope.covers(&entry.scope));
            if !is_replaced && !entry.allows(engines, here) {
                return Some(entry);
            }
            later.push(entry);
        }
        None
    }

    /// The state of this move on one of its new engines; `None` if it has not begun there.
    pub(super) fn arrival(&self, plan: &Plan) -> Option<State> {
        self.entry(&plan.scope).filter(|entry| entry.has_targets_of(plan))?.status()
    }

    /// Whether this new engine has been cut over for this very route.
    pub(crate) fn is_done(&self, plan: &Plan) -> bool {
        self.entry(&plan.scope).is_some_and(|entry| {
            entry.state == State::Done && entry.scope.is_route_of(&plan.scope) && entry.has_targets_of(plan)
        })
    }

    /// Whether release 0.1.0-2 may have performed the cut-over. It copies no job records.
    pub(super) fn is_done_by_first_release(&self, plan: &Plan) -> bool {
        self.is_done(plan) && self.entry(&plan.scope).is_some_and(|entry| entry.identities.is_empty())
    }

    /// Whether this new engine issues the tokens of a name that moves.
    pub(super) fn has_arrived(&self, name: &Name, plan: &Plan) -> bool {
        self.latest(name)
            .is_some_and(|entry| entry.status() == Some(State::Done) && entry.has_targets_of(plan))
    }

    /// The shift of this name's tokens before the cut-over of `plan`, on the old engine `here`.
    pub(super) fn shift_before(&self, name: &Name, plan: &Plan, here: &Tier) -> Shift {
        Shift { offset: offset_before(self.matching(name), plan, here), floor: 0 }
    }

    /// The highest offset that any name of `plan` had before its cut-over, on the old engine `here`.
    pub(super) fn highest_offset_before(&self, plan: &Plan, here: &Tier) -> u64 {
        offset_before(self.overlapping(&plan.scope), plan, here)
    }
}

/// A cut-over changes an old engine's offset only if that engine is also a new shard.
fn offset_before<'a>(entries: impl Iterator<Item = &'a Entry>, plan: &Plan, here: &Tier) -> u64 {
    let is_cut_over = |entry: &Entry| {
        entry.state == State::Done
            && entry.scope.is_route_of(&plan.scope)
            && entry.has_targets_of(plan)
            && !entry.allows(&plan.from, here)
    };
    entries.map(|entry| if is_cut_over(entry) { entry.previous } else { entry.offset }).max().unwrap_or(0)
}
