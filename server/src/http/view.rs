//! The JSON form of a claim, and helpers for fencing tokens and sizes.

use std::time::Duration;

use leasehold::remote::wire::{self, Problem, millis};
use leasehold::{ClaimView, QueueView, TOKEN_END, Token};
use leasehold_core::claim::RESERVATION_MARK;

use crate::queue::terms::invalid;

/// About how many bytes the queues take.
pub(crate) fn size(queues: &[QueueView]) -> usize {
    let text = |claim: &ClaimView| claim.meta.owner.len() + claim.meta.payload.as_deref().map_or(0, str::len);
    queues.iter().flat_map(|queue| &queue.claims).map(|claim| size_of::<ClaimView>() + text(claim)).sum()
}

/// Refuses a number that is too large to be a fencing token.
pub(crate) fn check_token(field: &str, token: u64) -> Result<(), Problem> {
    if token < TOKEN_END {
        return Ok(());
    }
    Err(invalid(format!("`{field}` is {token}, but fencing tokens are below 2^53; send the token unchanged")))
}

pub(crate) fn has_token(claim: &ClaimView, token: u64) -> bool {
    claim.token.map(Token::get) == Some(token)
}

/// A [`wire::Claim`] with additional JSON fields. Adding them to that public type would be a breaking change.
#[derive(serde::Serialize)]
pub(crate) struct ListedClaim {
    #[serde(flatten)]
    pub(crate) fields: wire::Claim,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) looks_dead: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) standby: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) minimum_hold: bool,
}

pub(crate) fn wire_claim(claim: &ClaimView) -> ListedClaim {
    let fields = wire::Claim {
        id: claim.id.to_string(),
        weight: claim.weight,
        token: claim.token.map(Token::get),
        age_ms: known_millis(claim.age),
        ttl_left_ms: known_millis(claim.ttl_left),
        revoked: claim.revoked,
        owner: claim.meta.owner.to_string(),
        payload: claim.meta.payload.as_deref().map(without_stamp),
    };
    ListedClaim { fields, looks_dead: claim.looks_dead(), standby: false, minimum_hold: claim.minimum_hold }
}

/// A payload as its caller has sent it, without the [stamp](crate::queue::reservations) that a reservation has.
fn without_stamp(payload: &str) -> String {
    let rest = payload.strip_prefix(RESERVATION_MARK).and_then(|rest| rest.strip_prefix('@')?.get(16..));
    rest.map_or_else(|| payload.to_owned(), |rest| format!("{RESERVATION_MARK}{rest}"))
}

/// The duration in milliseconds, or `None` if it is zero, which is how an engine reports an unknown duration.
pub(crate) fn known_millis(span: Duration) -> Option<u64> {
    (!span.is_zero()).then(|| millis(span))
}
