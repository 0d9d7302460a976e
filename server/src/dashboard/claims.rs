//! A claim as the dashboard shows it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leasehold::remote::wire::millis;
use leasehold::{ClaimView, Name, ReservationView};
use leasehold_core::kit::listing::census::State;
use serde::Serialize;

use crate::http::view::{ListedClaim, known_millis, wire_claim};
use crate::service::Service;

#[derive(Serialize)]
pub(super) struct Claim {
    #[serde(flatten)]
    listed: ListedClaim,
    state: State,
    /// How long it has held the lock; null unless it was acquired through this replica.
    held_ms: Option<u64>,
    /// When a reservation or a minimum hold ends; null if a worker's renewals keep moving that time.
    end: Option<End>,
}

#[derive(Serialize)]
struct End {
    epoch_ms: u64,
    /// Whether the engine gives only an upper bound.
    at_most: bool,
}

/// One read of the engine.
#[derive(Clone, Copy)]
pub(super) struct Read<'a> {
    service: &'a Service,
    /// How long ago it began.
    age: Duration,
    /// When it began, as a time since the Unix epoch.
    began: Duration,
}

impl<'a> Read<'a> {
    pub(super) fn new(service: &'a Service, age: Duration) -> Self {
        Self { service, age, began: service.wall_time().saturating_sub(age) }
    }

    pub(super) fn began(self) -> SystemTime {
        UNIX_EPOCH + self.began
    }

    pub(super) fn waiter(self, claim: &ClaimView) -> Claim {
        Claim {
            listed: self.listed(claim, claim.ttl_left),
            state: State::of(claim, false),
            held_ms: None,
            end: None,
        }
    }

    pub(super) fn holder(
        self,
        name: &Name,
        claim: &ClaimView,
        is_standby: bool,
        reservation: Option<ReservationView>,
    ) -> Claim {
        let (service, state) = (self.service, State::of(claim, is_standby));
        let work = reservation.as_ref().and_then(|view| view.worker.as_ref().and(Some(view.worker_ttl_left)));
        // A reservation that has been ended lasts only as long as its worker's lease.
        let left = if claim.is_ended_reservation() { work.unwrap_or_default() } else { claim.ttl_left };
        let is_moving = reservation.as_ref().is_some_and(|view| view.is_end_moving);
        let is_exact = service.target(name).is_ok_and(|target| target.info().lists_exact_times());
        let has_end = matches!(state, State::Reserved | State::MinimumHold) && !left.is_zero() && !is_moving;
        let mut listed = self.listed(claim, left);
        listed.reservation = reservation.map(Into::into);
        Claim {
            listed,
            state,
            held_ms: service.claims.held_since(claim.id).map(|since| millis(service.env.now().since(since))),
            end: has_end.then(|| End { epoch_ms: millis(self.began + left), at_most: !is_exact }),
        }
    }

    /// The claim with its times as they are now.
    fn listed(self, claim: &ClaimView, left: Duration) -> ListedClaim {
        let mut listed = wire_claim(claim);
        let (fields, age_ms) = (&mut listed.fields, millis(self.age));
        fields.age_ms = fields.age_ms.map(|age| age.saturating_add(age_ms));
        fields.ttl_left_ms = known_millis(left).map(|left| left.saturating_sub(age_ms));
        fields.payload = claim.meta.text().map(str::to_owned);
        listed
    }
}
