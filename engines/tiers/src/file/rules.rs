//! A route's TTLs, required guarantees and fencing.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_core::engine::{ClockKind, Durability, Purpose, Reach, TokensRise};
use leasehold_core::url::format_duration;
use leasehold_core::{EngineInfo, Guarantee};

use super::engines::Engines;
use super::field::Field;
use crate::config::Placement;

/// The words that `require` accepts. There is none for a level that every engine has, such as `Reach::Process`.
const GUARANTEES: [(&str, Guarantee); 16] = [
    ("correctness", Guarantee::Purpose(Purpose::Correctness)),
    ("efficiency", Guarantee::Purpose(Purpose::Efficiency)),
    ("reach-host", Guarantee::Reach(Reach::Host)),
    ("reach-network", Guarantee::Reach(Reach::Network)),
    ("durability-async-replicated", Guarantee::Durability(Durability::AsyncReplicated)),
    ("durability-quorum", Guarantee::Durability(Durability::Quorum)),
    ("durability-single-node", Guarantee::Durability(Durability::SingleNode)),
    ("durability-consensus", Guarantee::Durability(Durability::Consensus)),
    ("tokens-clock-ahead", Guarantee::TokensRise(TokensRise::ClockAhead)),
    ("tokens-minority-lost", Guarantee::TokensRise(TokensRise::MinorityLost)),
    ("tokens-consensus", Guarantee::TokensRise(TokensRise::Consensus)),
    ("proven-validity", Guarantee::ProvenValidity),
    ("push", Guarantee::Push),
    ("at-least", Guarantee::AtLeast),
    ("shared", Guarantee::Shared),
    ("orders-foreign", Guarantee::OrdersForeign),
];

/// The word for a guarantee in a route's `require`, if it has one.
pub fn guarantee_word(guarantee: Guarantee) -> Option<&'static str> {
    GUARANTEES.iter().find(|(_, known)| *known == guarantee).map(|(word, _)| *word)
}

pub(super) struct Rules {
    pub(super) ttl: Option<Duration>,
    pub(super) max_ttl: Option<Duration>,
    pub(super) require: Vec<Guarantee>,
    pub(super) fencing_required: bool,
}

/// The default features and guarantees of a route's engines, by name.
type Infos<'a> = BTreeMap<&'a String, &'a EngineInfo>;

/// Reads the rules of a route, and checks them against the engines of its `placements`.
pub(super) fn read<'p>(
    table: Field<'_>,
    placements: impl Iterator<Item = &'p Placement>,
    engines: &Engines,
) -> Rules {
    let names = placements.flat_map(Placement::regions).flat_map(|(_, names)| names);
    let infos: Infos<'_> = names.filter_map(|name| engines.infos.get_key_value(name)).collect();
    let max_ttl = table.get("max_ttl").and_then(|field| ttl(field, None, &infos));
    let required = table.get("require").and_then(|field| field.list(GUARANTEES.len())).unwrap_or_default();
    let fencing = |field: Field<'_>| field.word("fencing mode", &[("required", true), ("optional", false)]);
    Rules {
        ttl: table.get("ttl").and_then(|field| ttl(field, max_ttl, &infos)),
        max_ttl,
        require: required.into_iter().filter_map(|field| guarantee(field, &infos)).collect(),
        fencing_required: table.get("fencing").and_then(fencing).unwrap_or(false),
    }
}

/// Reads `ttl` or `max_ttl`. Only `max_ttl` may be above an engine's longest TTL.
fn ttl(field: Field<'_>, max_ttl: Option<Duration>, infos: &Infos<'_>) -> Option<Duration> {
    let ttl = field.duration()?;
    let (key, shown) = (field.key, format_duration(ttl));
    if let Some(max) = max_ttl.filter(|max| ttl > *max).map(format_duration) {
        return field.refuse(format!(
            "`ttl` of {shown} is above `max_ttl` of {max}; lower `ttl`, or raise `max_ttl`"
        ));
    }
    for (name, info) in
        infos.iter().filter(|(_, info)| ttl < info.ttl_min || key == "ttl" && ttl > info.ttl_max)
    {
        let cause = format!("`{key}` of {shown} is outside the range of the engine `{name}`");
        let remedy = format!("use {} to {}", format_duration(info.ttl_min), format_duration(info.ttl_max));
        // A session's TTL limits depend on the server's settings, so this is reported in `ConfigFile::unmet`, and does not make
        // the file invalid.
        if info.clock == ClockKind::Session {
            field.unmet(format!("{cause} with default server settings; {remedy}, or ask the server with `leasehold check --connect`"));
        } else {
            field.error(format!("{cause}; {remedy}"));
        }
    }
    Some(ttl)
}

fn guarantee(field: Field<'_>, infos: &Infos<'_>) -> Option<Guarantee> {
    let guarantee = field.word("guarantee", &GUARANTEES)?;
    for (name, info) in infos {
        if let Some(why) = info.lacks(guarantee) {
            field.unmet(format!(
                "`{name}` cannot serve this route: {why}; use another engine, or remove the requirement"
            ));
        }
    }
    Some(guarantee)
}
