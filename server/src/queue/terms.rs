//! Checks what a caller asks for, and turns it into the claim that the engine gets.

use std::time::Duration;

use leasehold::remote::wire::{Code, Problem, WAIT_MAX, millis};
use leasehold::{EngineInfo, Meta, TTL_DEFAULT};
use leasehold_core::Claim;
use leasehold_core::claim::OWNER_BYTES_MAX;
use leasehold_core::claim::TTL_MAX;
use leasehold_core::kit::forward;

use super::key::OwnClaim;
use crate::access::Principal;
use crate::service::{Service, Target};

/// On an engine with sessions, a requested TTL is rounded up to one of these values, in seconds, or to the engine's minimum or
/// maximum TTL. Callers must not choose session TTLs freely, because each distinct TTL costs a session, and on ZooKeeper a
/// connection.
const SESSION_TTLS: [u64; 11] = [5, 10, 15, 30, 60, 120, 300, 600, 1800, 3600, 21_600];

/// What a caller asks for.
pub(crate) struct Terms {
    pub(crate) capacity: u32,
    pub(crate) weight: u32,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) first_ttl_ms: Option<u64>,
    pub(crate) at_least_ms: u64,
    pub(crate) meta: Meta,
    pub(crate) fenced: bool,
}

/// A valid claim.
pub(crate) struct Checked {
    /// The claim to send with `join`. If the engine has sessions, its TTL is rounded up to a session's TTL.
    pub(crate) claim: Claim,
    /// The TTL for refreshes. No response promises the client more than this.
    pub(crate) ttl: Duration,
    /// Equal to `ttl` if the caller asked for a short first lease, and otherwise `None`.
    pub(crate) first: Option<Duration>,
}

impl Service {
    /// The longest TTL, minimum hold and reservation of this principal.
    pub(crate) fn max_ttl(&self, principal: &Principal) -> Duration {
        principal.max_ttl.unwrap_or(Duration::MAX).min(self.config.limits.max_ttl)
    }

    pub(crate) fn check_terms(
        &self,
        principal: &Principal,
        own: &OwnClaim<'_>,
        terms: Terms,
    ) -> Result<Checked, Problem> {
        let (route, info) = (own.target.route.as_deref(), own.target.info());
        if let Some(route) = route.filter(|route| route.fencing_required && !terms.fenced) {
            return Err(invalid(format!(
                "the route `{}` requires fencing; have the storage check the token, and declare that with `\"fenced\": true`",
                route.pattern
            )));
        }
        check_meta(&terms.meta)?;
        let longest = self.longest_ttl(principal, &own.target);
        let ttl = match terms.ttl_ms {
            Some(ttl_ms) => self.check_ttl(principal, &own.target, ttl_ms)?,
            None => route.and_then(|route| route.ttl).unwrap_or(TTL_DEFAULT).min(longest),
        };
        let mut claim = Claim {
            name: own.claim.name.clone(),
            id: own.claim.id,
            capacity: terms.capacity,
            weight: terms.weight,
            ttl,
            at_least: at_most("at_least_ms", terms.at_least_ms, self.max_ttl(principal).min(TTL_MAX))?,
            raise: None,
            meta: terms.meta,
        };
        let ttl = forward::check(&claim, terms.fenced, route, info)?;
        let first = terms.first_ttl_ms.map(check_first_ttl).transpose()?.filter(|first| *first < ttl);
        let Some(first) = first else {
            claim.ttl = session_ttl(ttl, info);
            return Ok(Checked { claim, ttl, first });
        };
        claim.ttl = first.max(info.ttl_min);
        let first = forward::check(&claim, terms.fenced, route, info)?;
        // A claim that is bound to this replica cannot change its TTL after it has joined, so it joins with the full TTL. This
        // replica enforces the first lease instead, by removing the claim if it is not renewed in time.
        claim.ttl = if own.home.is_empty() { first } else { session_ttl(ttl, info) };
        Ok(Checked { claim, ttl: first, first: Some(first) })
    }

    /// Checks a TTL against the maximum of the principal, the service, the route and the engine.
    pub(crate) fn check_ttl(
        &self,
        principal: &Principal,
        target: &Target<'_>,
        ttl_ms: u64,
    ) -> Result<Duration, Problem> {
        if ttl_ms == 0 {
            return Err(invalid("`ttl_ms` is 0; give the lease's length in milliseconds, such as 30000"));
        }
        at_most("ttl_ms", ttl_ms, self.longest_ttl(principal, target))
    }

    fn longest_ttl(&self, principal: &Principal, target: &Target<'_>) -> Duration {
        let of_route = target.route.as_ref().and_then(|route| route.max_ttl).unwrap_or(Duration::MAX);
        self.max_ttl(principal).min(of_route).min(target.info().ttl_max)
    }
}

/// Checks the length of a long poll.
pub(crate) fn check_wait(wait_ms: u64) -> Result<Duration, Problem> {
    at_most("wait_ms", wait_ms, WAIT_MAX).map_err(|mut problem| {
        problem.detail.push_str(", and repeat the request to wait longer");
        problem
    })
}

pub(crate) fn invalid(detail: impl Into<String>) -> Problem {
    Problem::new(Code::Invalid, detail)
}

pub(crate) fn at_most(field: &str, value_ms: u64, max: Duration) -> Result<Duration, Problem> {
    let value = Duration::from_millis(value_ms);
    if value > max {
        return Err(invalid(format!(
            "`{field}` is {value_ms}, which is over the limit; use at most {}",
            millis(max)
        )));
    }
    Ok(value)
}

fn check_first_ttl(first_ttl_ms: u64) -> Result<Duration, Problem> {
    if first_ttl_ms == 0 {
        return Err(invalid(
            "`first_ttl_ms` is 0; give the first lease's length in milliseconds, such as 5000",
        ));
    }
    Ok(Duration::from_millis(first_ttl_ms))
}

pub(crate) fn check_meta(meta: &Meta) -> Result<(), Problem> {
    if meta.owner.len() > OWNER_BYTES_MAX {
        let length = meta.owner.len();
        return Err(invalid(format!("`owner` has {length} bytes; shorten it to {OWNER_BYTES_MAX}")));
    }
    // PostgreSQL cannot store NUL, and the error would also fail other callers' claims in the same transaction.
    if meta.owner.contains('\0') || meta.payload.as_ref().is_some_and(|payload| payload.contains('\0')) {
        return Err(invalid("`owner` or `payload` contains the character NUL; remove it, or use base64"));
    }
    Ok(())
}

fn session_ttl(ttl: Duration, info: &EngineInfo) -> Duration {
    if !info.session_per_ttl || ttl <= info.ttl_min {
        return ttl;
    }
    let step = SESSION_TTLS.into_iter().map(Duration::from_secs).find(|step| *step >= ttl);
    step.unwrap_or(Duration::MAX).min(info.ttl_max)
}
