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

    /// Whether this entry allows its lock names to be routed to `engines`. `here` is the one of those engines that stores the
    /// entry.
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

    /// Whether this entry names the same new engines as `plan`. The entry must come from one of those engines. If both have a
    /// single new engine, its name is not compared, because it can only be the engine that stores the entry.
    pub(super) fn has_targets_of(&self, plan: &Plan) -> bool {
        self.to.len() == 1 && plan.to.len() == 1 || same_shards(&self.to, &plan.to)
    }

    /// Whether this entry, which is stored on an old engine of `plan`, describes a move to the plan's new engines. `new` is one
    /// of those.
    pub(super) fn leads_to(&self, plan: &Plan, new: &Tier) -> bool {
        self.has_targets_of(plan)
            && self.means(if let [only] = &self.to[..] { only } else { new.name() }, new)
    }

    /// Whether the engine that this entry calls `name` is `tier`. This compares identities, or names if the entry has no
    /// identities.
    fn means(&self, name: &str, tier: &Tier) -> bool {
        if self.identities.is_empty() {
            return name == &**tier.name();
        }
        self.identities.get(name).is_some_and(|identity| tier.identity().as_ref() == Some(identity))
    }
}

/// Whether `tiers` are the shards `names`. Shards are compared by name, because the names are the input of the hash that assigns
/// each lock to a shard.
fn same_shards(names: &[String], tiers: &[Tier]) -> bool {
    names.iter().map(String::as_str).eq(tiers.iter().map(|tier| &**tier.name()))
}

impl Record {
    /// Finds the latest entry that forbids routing some of the scope's names to `engines`, and that no later entry overrides.
    /// `here` is the engine that stores this record.
    pub(super) fn conflicting_entry(&self, scope: &Scope, engines: &[Tier], here: &Tier) -> Option<&Entry> {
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

    /// The state that this record shows for the move `plan`. The record must come from one of the move's new engines. Returns
    /// `None` if the move has not begun on that engine.
    pub(super) fn target_state(&self, plan: &Plan) -> Option<State> {
        self.entry(&plan.scope).filter(|entry| entry.has_targets_of(plan))?.status()
    }

    /// Whether this record of a new engine shows the cut-over of `plan` as done. The entry must be for the same route, not for a
    /// wider one.
    pub(crate) fn is_done(&self, plan: &Plan) -> bool {
        self.entry(&plan.scope).is_some_and(|entry| {
            entry.state == State::Done && entry.scope.is_route_of(&plan.scope) && entry.has_targets_of(plan)
        })
    }

    /// Whether the cut-over is stored in an entry without identities. Such a cut-over may have copied no job records.
    pub(super) fn is_done_by_first_release(&self, plan: &Plan) -> bool {
        self.is_done(plan) && self.entry(&plan.scope).is_some_and(|entry| entry.identities.is_empty())
    }

    /// Whether this record of a new engine shows that `name` has been cut over, so that this engine now issues its tokens.
    pub(super) fn has_arrived(&self, name: &Name, plan: &Plan) -> bool {
        self.latest(name)
            .is_some_and(|entry| entry.status() == Some(State::Done) && entry.has_targets_of(plan))
    }

    /// The offset that this name's tokens had before the cut-over of `plan`. This record must be that of the old engine `here`.
    pub(super) fn shift_before(&self, name: &Name, plan: &Plan, here: &Tier) -> Shift {
        Shift { offset: offset_before(self.matching(name), plan, here), floor: 0 }
    }

    /// The highest offset that any name of `plan` had before its cut-over, on the old engine `here`.
    pub(super) fn highest_offset_before(&self, plan: &Plan, here: &Tier) -> u64 {
        offset_before(self.overlapping(&plan.scope), plan, here)
    }
}

/// The highest offset of these entries before the cut-over of `plan`. It differs from the current offset only if the old engine
/// `here` is also one of the new shards.
fn offset_before<'a>(entries: impl Iterator<Item = &'a Entry>, plan: &Plan, here: &Tier) -> u64 {
    let is_cut_over = |entry: &Entry| {
        entry.state == State::Done
            && entry.scope.is_route_of(&plan.scope)
            && entry.has_targets_of(plan)
            && !entry.allows(&plan.from, here)
    };
    entries.map(|entry| if is_cut_over(entry) { entry.previous } else { entry.offset }).max().unwrap_or(0)
}
