//! Decides whether two configurations route a lock name in conflicting ways, as seen from one engine.
//!
//! Two configurations may have different names for the same engine. So the comparison uses only the role that each gives to one
//! engine: the engine on which both clients have announced their routes.

use leasehold_core::Name;

use crate::config::{Config, Phase};

/// How one configuration routes a lock name, as seen from one engine.
pub(super) struct Routing<'a> {
    role: Role,
    /// Whether the name's route is in the phase `both` of a move, in which each lock is held on the old and on the new engine.
    both: bool,
    /// The sorted shards among which the hash of the lock name chooses. Empty if the route has a single engine.
    shards: Vec<&'a str>,
    /// The first and the second engine that hold the lock. They are the same except in the phase `both`.
    pub(super) engines: [&'a str; 2],
    /// This routing in words, for error messages.
    pub(super) description: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The lock is held only on the engine that is being compared.
    Only,
    /// The lock is taken on this engine first, and then on another one.
    First,
    /// The lock is taken on another engine first, and then on this one.
    Second,
    Elsewhere,
}

impl<'a> Routing<'a> {
    /// Returns `None` if a client with this configuration and region cannot lock the name. `is_here` says whether an engine name
    /// of the configuration means this engine.
    pub(super) fn new(
        config: &'a Config,
        region: Option<&str>,
        is_here: impl Fn(&str) -> bool,
        name: &Name,
    ) -> Option<Self> {
        let at = config.locate_in(name, region).ok()?;
        let route = &config.routes[at.route];
        let phase = route.moving.as_ref().map_or(Phase::Old, |moving| moving.phase);
        let (old, new) = (at.engine, at.target.unwrap_or(at.engine));
        let (first, second, placement) = match (phase, &route.moving) {
            (Phase::New, Some(moving)) => (new, new, &moving.to),
            (Phase::Both, _) => (old, new, &route.placement),
            _ => (old, old, &route.placement),
        };
        let role = match (is_here(first), is_here(second)) {
            (true, true) => Role::Only,
            (true, false) => Role::First,
            (false, true) => Role::Second,
            (false, false) => Role::Elsewhere,
        };
        let shards = placement.engines(at.region).filter(|engines| engines.len() > 1).unwrap_or_default();
        let mut shards: Vec<_> = shards.iter().map(String::as_str).collect();
        shards.sort_unstable();
        let engines =
            if first == second { format!("`{first}`") } else { format!("`{first}` and `{second}`") };
        let among =
            if shards.is_empty() { String::new() } else { format!(" of the shards {}", shards.join(", ")) };
        let description = format!("on {engines}{among} by the route `{}`", route.pattern);
        Some(Self { role, both: phase == Phase::Both, shards, engines: [first, second], description })
    }

    /// Whether the name is held on this engine.
    pub(super) fn is_here(&self) -> bool {
        self.role != Role::Elsewhere
    }

    /// Whether two clients with these routings could hold the lock at the same time, or get tokens that are out of order.
    pub(super) fn disputes(&self, other: &Self) -> bool {
        use Role::{Elsewhere, First, Only, Second};
        match (self.role, other.role) {
            (Only, Elsewhere) | (Elsewhere, Only) | (First, Second) | (Second, First) => true,
            (First | Second, Elsewhere) => other.both,
            (Elsewhere, First | Second) => self.both,
            // Different lists of shards conflict even if this name stays on its shard, because changing the shards needs a move,
            // whose cut-over changes the offset that is added to the name's tokens.
            (Only, Only) => !self.both && !other.both && self.shards != other.shards,
            _ => false,
        }
    }
}
