//! The `[[routes]]` tables.

use leasehold_core::Pattern;

use super::context::Region;
use super::engines::Engines;
use super::field::Field;
use super::problem::quoted;
use super::{placement, rules};
use crate::config::{Placement, RouteConfig};

const ROUTES_MAX: usize = 1000;

const KEYS: [&str; 10] =
    ["pattern", "engine", "shards", "regions", "per_region", "ttl", "max_ttl", "require", "fencing", "move"];

/// The valid routes, each with the line of its pattern.
pub(super) fn read(root: Field<'_>, engines: &Engines, region: &Region) -> Vec<(RouteConfig, usize)> {
    let missing = "the file has no routes; add `[[routes]]` with `pattern = \"**\"` and `engine = \"NAME\"`";
    let list = root.get("routes").or_else(|| root.refuse(missing));
    let Some(tables) = list.and_then(|list| list.list(ROUTES_MAX)) else { return Vec::new() };
    if tables.is_empty() {
        root.error(missing);
    }
    let mut earlier = Vec::new();
    tables.into_iter().filter_map(|table| route(table, &mut earlier, engines, region)).collect()
}

/// Reads one route. It continues after an invalid part, so that one run reports all problems.
fn route(
    table: Field<'_>,
    earlier: &mut Vec<(Pattern, usize)>,
    engines: &Engines,
    region: &Region,
) -> Option<(RouteConfig, usize)> {
    let table = table.table(&KEYS)?;
    let pattern = pattern(table, earlier);
    let placed = placement::read(table, engines);
    if let (Some((pattern, _)), Some((placement, field))) = (&pattern, &placed) {
        check_regions(table, pattern, placement, *field, region);
    }
    let placement = placed.map(|(placement, _)| placement);
    let moving = table.get("move").and_then(|field| placement::read_move(field, placement.as_ref(), engines));
    let rules = rules::read(table, placement.iter().chain(moving.as_ref().map(|moving| &moving.to)), engines);
    let (pattern, line) = pattern?;
    let rules::Rules { ttl, max_ttl, require, fencing_required } = rules;
    let route = RouteConfig {
        ttl,
        max_ttl,
        require,
        fencing_required,
        moving,
        ..RouteConfig::new(pattern, placement?)
    };
    if let Some((field, (one, other))) = table.get("move").zip(route.conflicting_regions()) {
        field.error(format!(
            "the regions `{one}` and `{other}` share an engine but move differently, so their tokens could fall; give each \
             region its own engines"
        ));
    }
    Some((route, line))
}

/// Reads the route's pattern, and adds it and its line to `earlier`. Reports an error if an earlier pattern makes the route
/// unreachable.
fn pattern(table: Field<'_>, earlier: &mut Vec<(Pattern, usize)>) -> Option<(Pattern, usize)> {
    let field = table
        .get("pattern")
        .or_else(|| table.refuse("the route has no pattern; add one, as in `pattern = \"jobs/**\"`"))?;
    let pattern = field.pattern()?;
    if let Some((first, line)) = earlier.iter().find(|(first, _)| first.covers(&pattern)) {
        let remedy = if pattern.covers(first) { "remove one of them" } else { "move this route above it" };
        field.error(format!(
            "this route is never used, because `{first}` on line {line} matches all of its names first; {remedy}"
        ));
    }
    earlier.push((pattern, field.line()));
    earlier.last().cloned()
}

/// Checks that a regional route has exactly one source for its region, and a global route none.
fn check_regions(
    table: Field<'_>,
    pattern: &Pattern,
    placement: &Placement,
    field: Field<'_>,
    region: &Region,
) {
    let flag = table.get("per_region");
    let Some(per_region) = flag.map_or(Some(false), Field::boolean) else { return };
    let (flag, field) = (flag.filter(|_| per_region).map(Field::at_key), field.at_key());
    match (placement, flag, pattern.has_region()) {
        (_, Some(flag), true) => flag.error(
            "the pattern has `{region}`, so the name chooses the region; remove `per_region`, or replace `{region}` with `*`",
        ),
        (Placement::Global(_), Some(flag), _) => flag.error(
            "`per_region` needs an engine for each region; use `regions = { eu = \"ENGINE\" }`, or remove `per_region`",
        ),
        (Placement::Global(_), None, true) => field.error(
            "the pattern has `{region}`, but the route has no regions; use `regions = { eu = \"ENGINE\" }`, or replace \
             `{region}` with `*`",
        ),
        (Placement::Regional(_), None, false) => field.error(
            "the route does not say which region a name belongs to; put `{region}` into the pattern, or set \
             `per_region = true` if each region may hold the same name at the same time",
        ),
        (Placement::Regional(regions), Some(flag), false) => match region {
            Region::Missing(why) => flag.error(format!("the route is per region, but {why}")),
            Region::Named(name, origin) if !regions.contains_key(name) => field.error(format!(
                "the route has no engine for this client's region {}; add the region, or set {origin} to one of {}",
                quoted(name),
                regions.keys().map(String::as_str).collect::<Vec<_>>().join(", ")
            )),
            Region::Named(..) | Region::Invalid => {}
        },
        (Placement::Global(_), None, false) | (Placement::Regional(_), None, true) => {}
    }
}
