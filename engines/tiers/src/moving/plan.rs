//! A configured move: which lock names go from which engines to which.

use leasehold_core::{Error, ErrorKind, Guarantee, Result};

use crate::connection::tier::Tier;
use crate::schema::scope::Scope;

/// One move of a route. The old engines (`from`) and the new ones (`to`) are each sorted by name.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) scope: Scope,
    pub(crate) from: Vec<Tier>,
    pub(crate) to: Vec<Tier>,
    pub(crate) require: Vec<Guarantee>,
}

impl Plan {
    pub(super) fn tiers(&self) -> impl Iterator<Item = &Tier> {
        self.from.iter().chain(&self.to)
    }

    /// Whether the move's only old engine and only new engine are known to be the same engine under two names. Such a move
    /// changes nothing.
    pub(crate) fn is_rename(&self) -> bool {
        matches!((&self.from[..], &self.to[..]), ([old], [new]) if old.is_known_same(new))
    }

    /// Whether the engine `new` has been cut over. Unless that is already known, this reads its record.
    pub(crate) async fn is_cut_over(&self, new: &Tier) -> Result<bool> {
        Ok(new.record().await?.is_done(self) || new.read_record().await?.is_done(self))
    }

    /// Fails if a page of the old engine `tier` is `incomplete`, because the cut-over copies only what is listed.
    pub(super) fn require_complete(&self, tier: &Tier, incomplete: Option<&str>) -> Result<()> {
        let Some(why) = incomplete else { return Ok(()) };
        let why = format!("cannot be cut over yet, because this engine's listing may be incomplete: {why}");
        Err(self.refusal(ErrorKind::Unavailable, tier, &why))
    }

    pub(super) fn refusal(&self, kind: ErrorKind, tier: &Tier, why: &str) -> Error {
        tier.label(Error::new(kind, "move a route", format!("the route `{}` {why}", self.scope.pattern)))
    }
}

pub(super) fn names(tiers: &[Tier]) -> Vec<String> {
    tiers.iter().map(|tier| tier.name().to_string()).collect()
}
