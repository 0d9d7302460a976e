//! What one engine stores about one move.

use std::collections::BTreeMap;

use leasehold_core::engine::word;
use serde::{Deserialize, Serialize};

use crate::connection::identity::Identity;
use crate::connection::tier::Tier;
use crate::moving::{Plan, names};
use crate::schema::scope::Scope;

/// The latest move of one [`Scope`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    #[serde(flatten)]
    pub(crate) scope: Scope,
    /// The engines' names in the file of the move. They matter to the shard hash, and to the first release.
    pub(crate) from: Vec<String>,
    pub(crate) to: Vec<String>,
    /// The identities of those engines. Empty if the first release wrote the record last.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) identities: BTreeMap<String, Identity>,
    pub(crate) state: State,
    /// The state of a superseded entry, which still applies to the names that no later entry matches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) was: Option<State>,
    pub(crate) offset: u64,
    pub(crate) previous: u64,
    pub(crate) floor: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum State {
    /// Clients have held both engines, and the cut-over is still to come.
    Pending,
    /// The route lives on this engine.
    Done,
    /// The route has left this engine.
    Retired,
    /// A later entry has the same pattern, but other names. This one keeps its names' offset.
    Superseded,
}

impl Entry {
    /// An entry that does not say where its names live.
    pub(crate) fn blank(scope: Scope) -> Self {
        Self {
            scope,
            from: Vec::new(),
            to: Vec::new(),
            identities: BTreeMap::new(),
            state: State::Superseded,
            was: None,
            offset: 0,
            previous: 0,
            floor: 0,
        }
    }

    pub(crate) fn new(plan: &Plan, state: State) -> Self {
        let identities = plan.tiers().filter_map(|tier| Some((tier.name().to_string(), tier.identity()?)));
        let (from, to, identities) = (names(&plan.from), names(&plan.to), identities.collect());
        Self { from, to, identities, state, ..Self::blank(plan.scope.clone()) }
    }

    /// The state that applies to this entry's names; `None` if it says nothing about them.
    pub(crate) fn status(&self) -> Option<State> {
        if self.state == State::Superseded { self.was } else { Some(self.state) }
    }

    pub(crate) fn status_word(&self) -> Option<String> {
        self.status().as_ref().map(word)
    }

    /// Whether this entry, which `here` stores, lets its names live on `engines`. `here` is one of them.
    pub(crate) fn allows(&self, engines: &[Tier], here: &Tier) -> bool {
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
    pub(crate) fn has_targets_of(&self, plan: &Plan) -> bool {
        self.to.len() == 1 && plan.to.len() == 1 || same_shards(&self.to, &plan.to)
    }

    /// Whether this entry, which an old engine of `plan` stores, sends its names to the new engines, of which `new` is one.
    pub(crate) fn leads_to(&self, plan: &Plan, new: &Tier) -> bool {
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

    /// Why a configuration that this entry does not allow is refused, and the remedy. It follows the route's pattern.
    pub(crate) fn objection(&self, scope: &Scope) -> String {
        let (from, to) = (self.from.join(", "), self.to.join(", "));
        let subject = if self.scope.pattern == scope.pattern {
            String::new()
        } else {
            format!("has names of the route `{}`, which ", self.scope.pattern)
        };
        if self.status() == Some(State::Pending) {
            return format!(
                "{subject}began a move from {from} to {to} that was never cut over, so its tokens could fall; restore that \
                 `move`, and run `leasehold move --cut-over`"
            );
        }
        format!(
            "{subject}has moved from {from} to {to}, so this configuration is out of date and its tokens could fall; route it to \
             the engines that were called {to} in that move, and add a `move` from there to go back. If they have lost their data, \
             restore it, or see `leasehold move --forget`"
        )
    }
}

/// Shards are compared by name, because their names decide which of them has a lock.
fn same_shards(names: &[String], tiers: &[Tier]) -> bool {
    names.iter().map(String::as_str).eq(tiers.iter().map(|tier| &**tier.name()))
}
