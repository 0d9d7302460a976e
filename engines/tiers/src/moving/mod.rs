//! Moving a route to other engines: the stored [`record`], the steps that change it, and the engine of the phase `both`.

pub(crate) mod both;
pub(crate) mod cache;
mod claims;
pub(crate) mod record;
mod steps;
#[cfg(test)]
mod tests;

use leasehold_core::Pattern;

use crate::tier::Tier;

/// The names that move together: those of one route, in one region if the name carries it.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    pub(crate) pattern: Pattern,
    /// The earlier routes that take some of the pattern's names.
    pub(crate) except: Vec<Pattern>,
    pub(crate) region: Option<String>,
}

/// One move. The engines are sorted by name.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) scope: Scope,
    pub(crate) from: Vec<Tier>,
    pub(crate) to: Vec<Tier>,
}

pub(crate) fn names(tiers: &[Tier]) -> Vec<String> {
    tiers.iter().map(|tier| tier.name().to_string()).collect()
}
