//! The claims that the server has confirmed to this engine, and that have not left through it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use leasehold_core::claim::{ClaimId, Leave, Refresh};
use leasehold_core::client::TTL_DEFAULT;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Claim, Moment, Name, Standing, Token};

use crate::wire::origin::Position;

/// The most claims that are remembered. A limit is needed because a claim may expire, or leave through another instance of
/// the lock service. A sample is enough, because one lost claim starts the pause for all locks.
const CLAIMS_MAX: usize = 10_000;

/// A time before a request was sent, and the master's position when it ran the request.
pub(crate) type Sent = (Moment, Option<Position>);

/// What the server has last said about a claim.
#[derive(Clone, Debug)]
pub(crate) struct Known {
    pub(crate) name: Name,
    /// `None` while the claim waits.
    pub(crate) token: Option<Token>,
    /// A time before the server's latest confirmation.
    pub(crate) confirmed: Moment,
    /// The server has promised to keep the claim until then.
    pub(crate) live_until: Moment,
    /// The end of the claim's whole TTL. The server keeps a waiter only for a few seconds, but the holder that it waits
    /// for probably has a lease of this length.
    pub(crate) ttl_end: Moment,
    /// Whether the claim's owner has asked to renew it.
    pub(crate) renewed: bool,
    /// Where the master's replication stream was before its latest confirmation, if it had one.
    pub(crate) position: Option<Position>,
    is_reservation: bool,
}

impl Known {
    fn new(name: &Name) -> Self {
        let (name, never) = (name.clone(), Moment::BOOT);
        Self {
            name,
            token: None,
            confirmed: never,
            live_until: never,
            ttl_end: never,
            renewed: false,
            position: None,
            is_reservation: false,
        }
    }

    fn confirm(&mut self, standing: &Standing, (sent, position): Sent, whole_ttl: Duration) {
        let (token, ttl) = match *standing {
            Standing::Held { token, ttl } => (Some(token), ttl),
            Standing::Queued { ttl, .. } => (None, ttl),
            Standing::Refused(_) | Standing::Gone => return,
        };
        (self.token, self.confirmed, self.position) = (token, sent, position);
        self.live_until = self.live_until.max(sent + ttl);
        self.ttl_end = self.ttl_end.max(sent + whole_ttl);
    }
}

/// The remembered claims.
#[derive(Debug, Default)]
pub(crate) struct Claims(Mutex<BTreeMap<ClaimId, Known>>);

impl Claims {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ClaimId, Known>> {
        self.0.lock().unpoisoned()
    }

    /// Changes a claim's entry, which is created if necessary.
    fn update(&self, id: ClaimId, name: &Name, change: impl FnOnce(&mut Known)) {
        let mut all = self.lock();
        if all.len() >= CLAIMS_MAX && !all.contains_key(&id) {
            // Ids are random, so this forgets a random claim.
            let next = all.range(id..).next().or_else(|| all.first_key_value()).map(|(id, _)| *id);
            all.remove(&next.unwrap_or(id));
        }
        change(all.entry(id).or_insert_with(|| Known::new(name)));
    }

    /// Records the reply to a join.
    pub(crate) fn joined(&self, claim: &Claim, standing: &Standing, sent: Sent) {
        match standing {
            Standing::Refused(_) | Standing::Gone => self.forget(claim.id),
            _ => self.update(claim.id, &claim.name, |known| {
                known.is_reservation = claim.meta.is_reservation();
                known.confirm(standing, sent, claim.ttl);
            }),
        }
    }

    /// Records a renewal before it is sent. The reply creates no entry, because the claim may have left meanwhile.
    pub(crate) fn renewing(&self, claims: &[Refresh]) {
        for Refresh { claim, .. } in claims {
            self.update(claim.id, &claim.name, |known| known.renewed = true);
        }
    }

    /// Records the reply to a renewal. A claim that is gone stays until it is
    /// [forgotten](Self::forget).
    pub(crate) fn renewed(&self, refresh: &Refresh, standing: &Standing, sent: Sent) {
        let mut all = self.lock();
        let Some(known) = all.get_mut(&refresh.claim.id) else { return };
        known.confirm(standing, sent, refresh.ttl);
        // Another process usually ends a reservation, so its absence after a restart would prove no loss.
        if known.is_reservation && refresh.ttl > TTL_DEFAULT && matches!(standing, Standing::Held { .. }) {
            all.remove(&refresh.claim.id);
        }
    }

    /// Records that the server still had this claim at `now`.
    pub(crate) fn found(&self, id: ClaimId, now: Moment) {
        if let Some(known) = self.lock().get_mut(&id) {
            known.confirmed = now;
        }
    }

    pub(crate) fn leaving(&self, claims: &[Leave]) {
        claims.iter().for_each(|leave| self.forget(leave.claim.id));
    }

    pub(crate) fn forget(&self, id: ClaimId) {
        self.lock().remove(&id);
    }

    /// Whether this claim is remembered, and its TTL has not ended.
    pub(crate) fn expects(&self, id: ClaimId, now: Moment) -> bool {
        self.lock().get(&id).is_some_and(|known| now < known.ttl_end)
    }

    /// Whether the TTL of any claim has not ended.
    pub(crate) fn expects_any(&self, now: Moment) -> bool {
        self.lock().values().any(|known| now < known.ttl_end)
    }

    /// The claims whose TTL has not ended, and that meet the condition.
    pub(crate) fn expected(&self, now: Moment, condition: impl Fn(&Known) -> bool) -> Vec<(ClaimId, Known)> {
        let all = self.lock();
        let expected = all.iter().filter(|(_, known)| now < known.ttl_end && condition(known));
        expected.map(|(id, known)| (*id, known.clone())).collect()
    }

    /// From when this claim's renewal must go on without a replica, because its holder would otherwise begin to stop. With the
    /// longest grace period it does so when half of its lease is left. A grant or a reservation is never urgent.
    pub(crate) fn urgent_from(&self, id: ClaimId) -> Moment {
        let all = self.lock();
        let held = all.get(&id).filter(|known| known.token.is_some() && !known.is_reservation);
        held.map_or(Moment::NEVER, |known| known.confirmed + known.live_until.since(known.confirmed) * 7 / 16)
    }
}
