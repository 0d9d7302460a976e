//! The JSON form of a claim, and helpers for fencing tokens and sizes.

use std::sync::Arc;
use std::time::Duration;

use leasehold::remote::wire::{self, Problem, millis};
use leasehold::{ClaimView, QueueView, ReservationState, ReservationView, TOKEN_END, Token};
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
    #[serde(skip_serializing_if = "Option::is_none")]
    stamp: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reservation: Option<ListedReservation>,
}

/// What a reservation is doing.
#[derive(serde::Serialize)]
pub(crate) struct ListedReservation {
    state: ReservationState,
    owner_id: Option<String>,
    worker: Option<Arc<str>>,
}

impl From<ReservationView> for ListedReservation {
    fn from(ReservationView { state, owner_id, worker, .. }: ReservationView) -> Self {
        Self { state, owner_id, worker }
    }
}

pub(crate) fn wire_claim(claim: &ClaimView) -> ListedClaim {
    let (stamp, payload) = claim.meta.payload.as_deref().map(split_stamp).unzip();
    let fields = wire::Claim {
        id: claim.id.to_string(),
        weight: claim.weight,
        token: claim.token.map(Token::get),
        age_ms: known_millis(claim.age),
        ttl_left_ms: known_millis(claim.ttl_left),
        revoked: claim.revoked,
        owner: claim.meta.owner.to_string(),
        payload,
    };
    ListedClaim {
        fields,
        looks_dead: claim.looks_dead(),
        standby: false,
        minimum_hold: claim.minimum_hold,
        stamp: stamp.flatten(),
        reservation: None,
    }
}

/// The [stamp](crate::queue::reservations) that a reservation has, and the payload as its caller has sent it.
fn split_stamp(payload: &str) -> (Option<String>, String) {
    match payload.strip_prefix(RESERVATION_MARK).and_then(|rest| rest.strip_prefix('@')?.split_at_checked(16))
    {
        Some((stamp, rest)) => (Some(stamp.to_owned()), format!("{RESERVATION_MARK}{rest}")),
        None => (None, payload.to_owned()),
    }
}

/// The duration in milliseconds, or `None` if it is zero, which is how an engine reports an unknown duration.
pub(crate) fn known_millis(span: Duration) -> Option<u64> {
    (!span.is_zero()).then(|| millis(span))
}
