//! Reservations. Any process of the principal that has made one may renew and end it, without the claim's key.
//!
//! Listings show tokens and ids, so neither proves ownership. The service therefore *stamps* a reservation's payload with a hash of
//! its principal when it joins: `#leasehold-reservation@HASH text`. The stamp is stored with the claim, so every replica can check it.

use std::sync::Arc;
use std::time::Duration;

use leasehold::remote::wire::{self, Code, Problem};
use leasehold::{ClaimId, ClaimRef, Meta};
use leasehold_core::claim::RESERVATION_MARK;
use leasehold_core::{Refresh, Standing};

use super::key::OwnClaim;
use crate::access::Principal;
use crate::service::Service;
use crate::state::claim_id::claim_id;
use crate::tokens::right::Right;

/// The mark of a reservation, with this principal's stamp.
fn stamped_mark(principal: &Principal) -> String {
    format!("{RESERVATION_MARK}@{:016x}", claim_id([&principal.name, "", "", ""]).0 as u64)
}

/// Stamps the payload if it is a reservation's. A stamp that the caller has sent ends up behind this one, where it is not read.
pub(crate) fn stamp(meta: &mut Meta, principal: &Principal) {
    if let Some(rest) = meta.payload.as_deref().and_then(|payload| payload.strip_prefix(RESERVATION_MARK)) {
        meta.payload = Some((stamped_mark(principal) + rest).into());
    }
}

/// Whether this is a reservation that the principal has made.
pub(crate) fn is_own(meta: &Meta, principal: &Principal) -> bool {
    meta.payload.as_deref().is_some_and(|payload| payload.starts_with(&stamped_mark(principal)))
}

impl Service {
    /// Renews a reservation if `item` names one, by its key or by its public id. Returns its id and its standing. This is for a request
    /// that is not valid for an ordinary claim: its TTL is too long, or no claim has its key.
    pub(crate) async fn renew_reservation(
        self: &Arc<Self>,
        principal: &Principal,
        own: &OwnClaim<'_>,
        item: &wire::Refresh,
    ) -> Result<Option<(ClaimId, Standing)>, Problem> {
        let (info, ttl) = (own.target.info(), Duration::from_millis(item.ttl_ms));
        if !info.at_least || ttl.is_zero() || ttl > self.max_ttl(principal).min(info.reservation_max) {
            return Ok(None);
        }
        let ids = [Some(own.claim.id), item.key.parse().ok()];
        let mut claims = self.queue_of(own).await?.into_iter().flat_map(|queue| queue.claims);
        let Some(found) = claims.find(|claim| claim.meta.is_reservation() && ids.contains(&Some(claim.id)))
        else {
            return Ok(None);
        };
        let is_by_key = found.id == own.claim.id;
        if !is_by_key && !is_own(&found.meta, principal) {
            principal.require(Right::Admin).map_err(|_| not_own(principal))?;
        }
        let claim = ClaimRef { name: own.claim.name.clone(), id: found.id };
        let (_, standing) =
            self.refresh(&principal.name, &[Refresh { claim, ttl, raise: None }]).await.only()?;
        let is_live = matches!(standing, Standing::Held { .. } | Standing::Queued { .. });
        let is_removed = is_by_key && is_live && !self.promise(&own.claim, own.home, None);
        Ok(Some((found.id, if is_removed { Standing::Gone } else { standing })))
    }
}

/// The error for a reservation of another principal.
pub(crate) fn not_own(principal: &Principal) -> Problem {
    let detail = format!(
        "`{}` has not made this reservation, and lacks the right `admin`; use a bearer token of the principal that has made it",
        principal.name
    );
    Problem::new(Code::Forbidden, detail)
}
