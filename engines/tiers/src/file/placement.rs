//! The engines of a route or of a move: `engine`, `shards` or `regions`.

use std::collections::{BTreeMap, BTreeSet};

use super::engines::{ENGINES_MAX, Engines};
use super::field::Field;
use crate::config::{Move, Phase, Placement};
use crate::support::info::can_store;

const PHASES: [(&str, Phase); 3] = [("old", Phase::Old), ("both", Phase::Both), ("new", Phase::New)];

/// The placement of a route or a move, and the field that gives it.
pub(super) fn read<'a>(table: Field<'a>, engines: &Engines) -> Option<(Placement, Field<'a>)> {
    let field = table.one_of(&["engine", "shards", "regions"]).or_else(|| {
        let what = if table.key == "move" { "move" } else { "route" };
        table.refuse(format!("the {what} has no engine; add `engine`, `shards` or `regions`"))
    })?;
    let placement = match field.key {
        "engine" => Placement::Global(vec![engine(field, engines)?]),
        "shards" => Placement::Global(shards(field, engines)?),
        _ => Placement::Regional(regions(field, engines)?),
    };
    Some((placement, field))
}

fn engine(field: Field<'_>, engines: &Engines) -> Option<String> {
    let (name, names) = (field.string()?, engines.names.as_ref()?);
    if names.contains(name) {
        Some(name.to_owned())
    } else if name.contains(':') {
        field.refuse("a route takes an engine's name, not a URL; put the URL under `[engines.NAME]`")
    } else {
        field.unknown("engine", name, names.iter().map(String::as_str))
    }
}

fn shards(field: Field<'_>, engines: &Engines) -> Option<Vec<String>> {
    let items = field.list(ENGINES_MAX)?;
    if items.is_empty() {
        return field.refuse("the list of engines is empty; name at least one");
    }
    let (mut shards, mut seen) = (Vec::new(), BTreeSet::new());
    for item in &items {
        match engine(*item, engines) {
            Some(name) if !seen.insert(name.clone()) => {
                item.error(format!("the engine `{name}` is listed twice; list each shard once"));
            }
            name => shards.extend(name),
        }
    }
    (shards.len() == items.len()).then_some(shards)
}

fn regions(field: Field<'_>, engines: &Engines) -> Option<BTreeMap<String, Vec<String>>> {
    let entries = field.named(ENGINES_MAX)?;
    if entries.is_empty() {
        return field.refuse("`regions` is empty; write it as in `{ eu = \"ENGINE\" }`");
    }
    let valid = entries.iter().filter_map(|entry| Some((entry.key.to_owned(), shards(*entry, engines)?)));
    Some(valid.collect::<BTreeMap<_, _>>()).filter(|regions| regions.len() == entries.len())
}

/// Reads a `move`. `from` is the route's own placement, if that is valid.
pub(super) fn read_move(field: Field<'_>, from: Option<&Placement>, engines: &Engines) -> Option<Move> {
    let table = field.table(&["phase", "engine", "shards", "regions"])?;
    let phase =
        table.get("phase").or_else(|| table.refuse("the move has no phase; start with `phase = \"old\"`"));
    let phase = phase.and_then(|phase| phase.word("phase", &PHASES));
    let (to, target) = read(table, engines)?;
    let (old, new) = (engine_sets(from?), engine_sets(&to));
    if !old.keys().eq(new.keys()) {
        let regions: Vec<_> = old.keys().flatten().copied().collect();
        return target.refuse(if regions.is_empty() {
            "a move cannot make a global route regional; give the target as `engine` or `shards`".to_owned()
        } else {
            format!(
                "a move must keep the route's regions; give `regions` with exactly {}",
                regions.join(", ")
            )
        });
    }
    if old == new {
        return target
            .refuse("the move's target is the route's current engines; name the new ones, or remove `move`");
    }
    let names: BTreeSet<_> = new
        .iter()
        .filter(|(region, names)| old[*region] != **names)
        .flat_map(|(_, names)| names.iter().copied())
        .collect();
    for name in names.into_iter().filter(|name| engines.infos.get(*name).is_some_and(|info| !can_store(info)))
    {
        let message = format!(
            "`{name}` cannot store a token offset, so no route can move to it; choose another engine"
        );
        if phase == Some(Phase::Old) { target.warn(&message) } else { target.unmet(message) }
    }
    Some(Move { phase: phase?, to })
}

fn engine_sets(placement: &Placement) -> BTreeMap<Option<&str>, BTreeSet<&String>> {
    placement.regions().into_iter().map(|(region, engines)| (region, engines.iter().collect())).collect()
}
