//! Moving a route to other engines: the stored [`record`], the steps that change it, and the engine of the phase `both`.

pub(crate) mod both;
pub(crate) mod cache;
mod claims;
mod entry;
pub(crate) mod history;
mod holds;
pub(crate) mod jobs;
pub(crate) mod offsets;
pub(crate) mod operator;
pub(crate) mod record;
mod scope;
mod steps;
pub(crate) mod tag;
#[cfg(test)]
mod tests;
pub(crate) mod view;

use leasehold_core::{Error, ErrorKind, Guarantee};

use crate::tier::Tier;
pub(crate) use scope::Scope;

/// One move. The engines are sorted by name.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) scope: Scope,
    pub(crate) from: Vec<Tier>,
    pub(crate) to: Vec<Tier>,
    pub(crate) require: Vec<Guarantee>,
}

impl Plan {
    fn tiers(&self) -> impl Iterator<Item = &Tier> {
        self.from.iter().chain(&self.to)
    }

    /// Whether the move is known to lead from one engine to another name of the same engine. It then changes nothing.
    pub(crate) fn is_rename(&self) -> bool {
        matches!((&self.from[..], &self.to[..]), ([old], [new]) if old.is_known_same(new))
    }

    fn refusal(&self, kind: ErrorKind, tier: &Tier, why: &str) -> Error {
        tier.blame(Error::new(kind, "move a route", format!("the route `{}` {why}", self.scope.pattern)))
    }
}

fn names(tiers: &[Tier]) -> Vec<String> {
    tiers.iter().map(|tier| tier.name().to_string()).collect()
}
