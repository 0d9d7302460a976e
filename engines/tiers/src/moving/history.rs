//! Refuses a configuration that routes lock names to other engines than those on which an earlier move has left them.

use leasehold_core::{Error, ErrorKind, Name, Result};

use crate::connection::tier::Tier;
use crate::moving::plan::Plan;
use crate::schema::entry::{Entry, State};
use crate::schema::scope::Scope;

/// Checks that a route may use `engines`, according to the cached move record of `here`, which is one of those engines. If an
/// entry of that record says that the route's names belong on other engines, this fails if the entry covers the whole route, and
/// returns a warning if it covers only some names.
pub(crate) fn check_route(scope: &Scope, engines: &[Tier], here: &Tier) -> Result<Option<String>> {
    let Some(record) = here.known_record() else { return Ok(None) };
    match record.conflicting_entry(scope, engines, here) {
        Some(entry) if entry.scope.covers(scope) => Err(refusal(scope, entry, here)),
        entry => Ok(entry.map(|entry| format!("the route `{}` {}", scope.pattern, entry.explain(scope)))),
    }
}

/// Fails if the cached move record of `here` does not allow this lock name on `engines`.
pub(crate) fn check_name(name: &Name, scope: &Scope, engines: &[Tier], here: &Tier) -> Result<()> {
    let Some(record) = here.known_record() else { return Ok(()) };
    record
        .latest(name)
        .filter(|entry| !entry.allows(engines, here))
        .map_or(Ok(()), |entry| Err(refusal(scope, entry, here)))
}

/// Refuses a name if another engine's record says that it has moved, but the record of `here` does not mention it. The engine to
/// which a name has moved always has an entry for it, so `here` is the wrong engine or has lost its record.
pub(crate) fn check_elsewhere<'a>(
    name: &Name,
    scope: &Scope,
    here: &Tier,
    others: impl Iterator<Item = &'a Tier>,
) -> Result<()> {
    for (other, record) in
        others.filter(|tier| !tier.is_unmoved()).filter_map(|tier| Some((tier, tier.known_record()?)))
    {
        let Some(entry) = record.latest(name) else { continue };
        // The entry is ignored if this route's pattern does not cover the entry's, because a narrower route may be meant for
        // names that were never used. There is one exception: `here` cannot store a record, and so can be recognized only by its
        // name, and the entry lists that name among the move's old engines.
        let applies = scope.covers(&entry.scope)
            || !here.can_store() && entry.from.iter().any(|old| **old == **here.name());
        if matches!(entry.status(), Some(State::Done | State::Retired))
            && applies
            && here.known_record().is_some_and(|own| own.latest(name).is_none())
        {
            return Err(refusal(scope, entry, other));
        }
    }
    Ok(())
}

/// Refuses a name that became part of a moving route only after the route's cut-over, because no offset was stored for that
/// name.
pub(crate) fn check_included(name: &Name, plan: &Plan, new: &Tier) -> Result<()> {
    if new.known_record().is_some_and(|record| record.is_done(plan) && record.latest(name).is_none()) {
        let why = "was cut over while this name had an earlier route, so its tokens could fall; restore that route, and move it separately";
        return Err(plan.refusal(ErrorKind::Refused, new, why));
    }
    Ok(())
}

/// Refuses to renew a claim on an engine that the lock name has moved away from, because a claim there no longer excludes other
/// clients.
pub(crate) fn check_renewal(name: &Name, scope: &Scope, here: &Tier) -> Result<()> {
    let Some(record) = (!here.is_unmoved()).then(|| here.known_record()).flatten() else { return Ok(()) };
    let retired = record.latest(name).filter(|entry| entry.status() == Some(State::Retired));
    retired.map_or(Ok(()), |entry| Err(refusal(scope, entry, here)))
}

pub(super) fn refusal(scope: &Scope, entry: &Entry, tier: &Tier) -> Error {
    let message = format!("the route `{}` {}", scope.pattern, entry.explain(scope));
    tier.label(Error::new(ErrorKind::Refused, "connect", message))
}
