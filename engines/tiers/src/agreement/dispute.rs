//! Decides, on one engine, whether two configurations give a name different homes.
//!
//! Two files may call an engine by different names. So each is only asked what it does with the engine where both were seen.

use leasehold_core::Name;

use crate::config::{Config, Phase};

/// What a configuration does with a name, seen from one engine.
pub(super) struct Stance<'a> {
    role: Role,
    /// Whether the name is in the phase `both` of a move.
    both: bool,
    /// The shards that the name is hashed over, sorted; none if it has a single engine.
    shards: Vec<&'a str>,
    /// The engines that hold the name, which differ only in the phase `both`.
    pub(super) engines: [&'a str; 2],
    /// For messages.
    pub(super) description: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The name is held on this engine alone.
    Only,
    /// It is held here first, and then on another.
    First,
    /// It is held on another first, and then here.
    Second,
    Elsewhere,
}

impl<'a> Stance<'a> {
    /// `None` if a client of this configuration and region cannot lock the name.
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

    /// Whether clients with these stances could both hold the name, or issue tokens that are out of order.
    pub(super) fn disputes(&self, other: &Self) -> bool {
        use Role::{Elsewhere, First, Only, Second};
        match (self.role, other.role) {
            (Only, Elsewhere) | (Elsewhere, Only) | (First, Second) | (Second, First) => true,
            (First | Second, Elsewhere) => other.both,
            (Elsewhere, First | Second) => self.both,
            // A name that stays on its shard has the same home, but another token offset after the cut-over.
            (Only, Only) => !self.both && !other.both && self.shards != other.shards,
            _ => false,
        }
    }
}
