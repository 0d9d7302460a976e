//! The claims that a server has confirmed to an engine, and that have not left through it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::claim::{Claim, ClaimId, Refresh};
use crate::client::TTL_DEFAULT;
use crate::clock::Moment;
use crate::engine::Standing;

/// The most claims that are remembered. A limit is needed because a claim may leave through another instance of the lock
/// service. A sample is enough, because one lost claim starts the pause.
const CLAIMS_MAX: usize = 10_000;

#[derive(Debug, Default)]
struct Known {
    /// The server has promised to keep the claim until then.
    live_until: Moment,
    /// [`Claims::changes`] at the time of that promise.
    changes: u32,
    is_reservation: bool,
}

#[derive(Debug, Default)]
pub(super) struct Claims {
    known: BTreeMap<ClaimId, Known>,
    /// How often the server has changed.
    changes: u32,
    /// The end of the latest waiter's whole TTL. The server keeps a waiter only for a few seconds, but the holder that it
    /// waits for probably has a lease of this length.
    pub(super) waits_until: Moment,
}

impl Claims {
    pub(super) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    pub(super) fn server_changed(&mut self) {
        self.changes += 1;
    }

    fn entry(&mut self, id: ClaimId) -> &mut Known {
        if self.known.len() >= CLAIMS_MAX && !self.known.contains_key(&id) {
            // Ids are random, so this forgets a random claim.
            let next = self.known.range(id..).chain(&self.known).next().map_or(id, |(next, _)| *next);
            self.forget(next);
        }
        self.known.entry(id).or_default()
    }

    /// Records the reply to a join or a try that was sent after `sent`.
    pub(super) fn joined(&mut self, claim: &Joining, standing: &Standing, sent: Moment) {
        self.entry(claim.id).is_reservation = claim.is_reservation;
        self.answered(claim.id, standing, sent, claim.ttl);
    }

    /// Records a renewal before it is sent. The reply creates no entry, because the claim may have left meanwhile. A long
    /// renewal of an unknown claim is not recorded, because it probably extends a reservation.
    pub(super) fn renewing(&mut self, renewal: &Refresh) {
        if renewal.ttl <= TTL_DEFAULT {
            self.entry(renewal.claim.id);
        }
    }

    /// Whether an earlier server has promised to keep this claim beyond `now`.
    pub(super) fn was_promised_earlier(&self, id: ClaimId, now: Moment) -> bool {
        self.known.get(&id).is_some_and(|known| known.changes != self.changes && now < known.live_until)
    }

    /// Records the reply to a request for `whole_ttl` that was sent after `sent`.
    pub(super) fn answered(&mut self, id: ClaimId, standing: &Standing, sent: Moment, whole_ttl: Duration) {
        let Some(known) = self.known.get_mut(&id) else { return };
        let ttl = match *standing {
            // No client holds a reservation, and any process may end it.
            Standing::Held { ttl, .. } if !known.is_reservation => ttl,
            Standing::Queued { ttl, .. } => {
                self.waits_until = self.waits_until.max(sent + whole_ttl);
                ttl
            }
            _ => return self.forget(id),
        };
        (known.live_until, known.changes) = (known.live_until.max(sent + ttl), self.changes);
    }

    pub(super) fn forget(&mut self, id: ClaimId) {
        self.known.remove(&id);
    }

    pub(super) fn forget_expired(&mut self, now: Moment) {
        self.known.retain(|_, known| now < known.live_until);
    }
}

/// What [`Claims::joined`] needs to know of a claim.
#[derive(Debug)]
pub(super) struct Joining {
    id: ClaimId,
    ttl: Duration,
    is_reservation: bool,
}

impl From<&Claim> for Joining {
    fn from(claim: &Claim) -> Self {
        Self { id: claim.id, ttl: claim.ttl, is_reservation: claim.meta.is_reservation() }
    }
}
