//! What callers learn of a reservation.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use serde::{Serialize, Serializer};

use super::mark::IdMark;
use super::work::CLOCK_MARGIN;
use crate::engine::ClaimView;
use crate::name::Name;
use crate::token::Token;

/// A reservation that has just been made or extended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct Reserved {
    /// The lock's name, which is `POOL/MEMBER` for a pool.
    pub name: Name,
    /// The fencing token.
    pub token: Token,
    /// The reservation lasts at least until then, by this host's clock.
    #[serde(serialize_with = "in_seconds")]
    pub until: SystemTime,
    /// The member, if a pool has made the reservation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// About how long it lasts.
    #[serde(skip)]
    pub(super) left: Duration,
}

/// What a reservation is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReservationState {
    /// No work runs under it.
    Idle,
    /// Work runs under it.
    InUse,
    /// It has been ended, and keeps the lock until its work has stopped.
    Ending,
}

/// A reservation as the engine lists it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct ReservationView {
    /// The lock's name, which is `POOL/MEMBER` for a pool.
    pub name: Name,
    /// The fencing token.
    pub token: Token,
    /// What it is doing.
    pub state: ReservationState,
    /// When it expires, by this host's clock. Work under it can move that time.
    #[serde(serialize_with = "in_seconds")]
    pub until: SystemTime,
    /// The label of the client that has made it.
    pub owner: Arc<str>,
    /// Its owner id, if it has one.
    pub owner_id: Option<String>,
    /// The payload that its maker has set.
    pub payload: Option<String>,
    /// The label of the client that works under it.
    pub worker: Option<Arc<str>>,
    /// How long that worker may still rely on its lease.
    #[doc(hidden)]
    #[serde(skip)]
    pub worker_ttl_left: Duration,
    /// Whether that worker's renewals may be moving `until`.
    #[doc(hidden)]
    #[serde(skip)]
    pub is_end_moving: bool,
}

impl ReservationView {
    /// The view of `claim`, if that is a reservation which holds its lock. `read_at` is a time before the listing was requested.
    pub(crate) fn of(
        name: &Name,
        claim: &ClaimView,
        worker: Option<&ClaimView>,
        read_at: SystemTime,
    ) -> Option<Self> {
        let token = claim.token.filter(|_| claim.meta.is_reservation())?;
        let state = match worker {
            _ if claim.is_ended_reservation() => ReservationState::Ending,
            Some(worker) if !worker.looks_dead() => ReservationState::InUse,
            _ => ReservationState::Idle,
        };
        let worker = worker.filter(|_| state != ReservationState::Idle);
        Some(Self {
            name: name.clone(),
            token,
            state,
            until: read_at + claim.ttl_left,
            owner: Arc::clone(&claim.meta.owner),
            owner_id: IdMark::of(claim.meta.payload.as_deref()).map(|mark| mark.owner_id()),
            payload: claim.meta.text().map(str::to_owned),
            worker: worker.map(|worker| Arc::clone(&worker.meta.owner)),
            worker_ttl_left: worker.map(|worker| worker.ttl_left).unwrap_or_default(),
            // A worker renews its own claim and the reservation at different moments, so either can have more time left.
            is_end_moving: worker.is_some_and(|worker| claim.ttl_left <= worker.ttl_left * 2 + CLOCK_MARGIN),
        })
    }
}

/// Writes a time in the form of RFC 3339, rounded down to seconds.
fn in_seconds<S: Serializer>(time: &SystemTime, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{:.0}", Timestamp::try_from(*time).unwrap_or(Timestamp::MAX)))
}
