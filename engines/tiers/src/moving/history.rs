//! Refuses a configuration that puts names on other engines than a move has left them on.

use leasehold_core::{Error, ErrorKind, Name, Result};

use crate::connection::tier::Tier;
use crate::moving::plan::Plan;
use crate::schema::entry::{Entry, State};
use crate::schema::scope::Scope;

/// Checks a route that lives on `engines` against the known record of one of them. Returns a warning if only some of its names
/// would be refused.
pub(crate) fn check_route(scope: &Scope, engines: &[Tier], here: &Tier) -> Result<Option<String>> {
    let Some(record) = here.known_record() else { return Ok(None) };
    match record.objector(scope, engines, here) {
        Some(entry) if entry.scope.covers(scope) => Err(refusal(scope, entry, here)),
        entry => Ok(entry.map(|entry| format!("the route `{}` {}", scope.pattern, entry.objection(scope)))),
    }
}

/// The same for one name.
pub(crate) fn check_name(name: &Name, scope: &Scope, engines: &[Tier], here: &Tier) -> Result<()> {
    let Some(record) = here.known_record() else { return Ok(()) };
    record
        .latest(name)
        .filter(|entry| !entry.allows(engines, here))
        .map_or(Ok(()), |entry| Err(refusal(scope, entry, here)))
}

/// Refuses a name that another engine knows to have moved, unless `here` has an entry for it too. The home of a moved name has one,
/// so `here` is another engine or has lost its record.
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
        // A narrower route may be for new names. An old engine without a record can only be recognized by its name.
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

/// Refuses a name that came to a moving route after its cut-over, and so has no offset.
pub(crate) fn check_included(name: &Name, plan: &Plan, new: &Tier) -> Result<()> {
    if new.known_record().is_some_and(|record| record.is_done(plan) && record.latest(name).is_none()) {
        let why = "was cut over while this name had an earlier route, so its tokens could fall; restore that route, and move it separately";
        return Err(plan.refusal(ErrorKind::Refused, new, why));
    }
    Ok(())
}

/// Refuses to renew a claim on an engine that its name has left, because the claim excludes no client there.
pub(crate) fn check_renewal(name: &Name, scope: &Scope, here: &Tier) -> Result<()> {
    let Some(record) = (!here.is_unmoved()).then(|| here.known_record()).flatten() else { return Ok(()) };
    let retired = record.latest(name).filter(|entry| entry.status() == Some(State::Retired));
    retired.map_or(Ok(()), |entry| Err(refusal(scope, entry, here)))
}

pub(super) fn refusal(scope: &Scope, entry: &Entry, tier: &Tier) -> Error {
    let message = format!("the route `{}` {}", scope.pattern, entry.objection(scope));
    tier.blame(Error::new(ErrorKind::Refused, "connect", message))
}
