//! Reservations. Any process of the principal that has made one may renew and end it, without the claim's key.
//!
//! Listings show tokens and ids, so neither proves ownership. The service therefore *stamps* a reservation's payload with a hash of
//! its principal when it joins: `#leasehold-reservation@HASH text`. The stamp is stored with the claim, so every replica can check it.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use leasehold::remote::wire::{self, Code, Problem};
use leasehold::{ClaimId, ClaimRef, Error, Meta, ReservationView};
use leasehold_core::claim::RESERVATION_MARK;
use leasehold_core::client::FINISH_AFTER;
use leasehold_core::kit::forward::finish_ended;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{FoundReservation, Refresh, Standing};

use super::key::OwnClaim;
use crate::access::Principal;
use crate::service::Service;
use crate::state::claim_id::claim_id;
use crate::tokens::right::Right;

/// How many locks are checked for ended reservations at once.
const FINISHES_IN_FLIGHT: usize = 4;

/// The stamp of the principal with this name.
pub(crate) fn stamp_of(principal: &str) -> String {
    format!("{:016x}", claim_id([principal, "", "", ""]).0 as u64)
}

/// The mark of a reservation, with this principal's stamp.
fn stamped_mark(principal: &str) -> String {
    format!("{RESERVATION_MARK}@{}", stamp_of(principal))
}

/// Replaces the start of the payload, if that is `old`. Returns whether it was.
fn replace_start(meta: &mut Meta, old: &str, new: &str) -> bool {
    let replaced = meta.payload.as_deref().and_then(|text| Some(format!("{new}{}", text.strip_prefix(old)?)));
    replaced.map(|text| meta.payload = Some(text.into())).is_some()
}

/// Stamps the payload if it is a reservation's. A stamp that the caller has sent ends up behind this one, where it is not read.
pub(crate) fn stamp(meta: &mut Meta, principal: &str) {
    if meta.is_reservation() {
        replace_start(meta, RESERVATION_MARK, &stamped_mark(principal));
    }
}

/// Whether this is a reservation that the principal has made.
pub(crate) fn is_own(meta: &Meta, principal: &Principal) -> bool {
    meta.payload.as_deref().is_some_and(|payload| payload.starts_with(&stamped_mark(&principal.name)))
}

/// Makes a listed reservation look as core expects: the principal's own have no stamp, and all others have one.
pub(super) fn show_as(meta: &mut Meta, principal: &str) {
    if meta.is_reservation() && !replace_start(meta, &stamped_mark(principal), RESERVATION_MARK) {
        replace_start(meta, RESERVATION_MARK, &format!("{RESERVATION_MARK}@"));
    }
}

/// Whether [`show_as`] has shown this reservation as the principal's own.
pub(crate) fn is_shown_as_own(meta: &Meta) -> bool {
    meta.payload.as_deref().is_some_and(|text| !text.starts_with(&format!("{RESERVATION_MARK}@")))
}

impl Service {
    /// Ends a reservation. If work runs under it, the result names the worker, and a task frees the lock once that has stopped or died.
    pub(crate) async fn end_reservation(&self, found: FoundReservation) -> Result<ReservationView, Error> {
        let view = self.in_time("unlock", found.begin_end()).await.flatten();
        if view.as_ref().map_or_else(Error::is_transient, |view| view.worker.is_some()) {
            tokio::spawn(async move { found.end().await });
        }
        view
    }

    /// Frees the locks that callers wait for, if a reservation that has been ended keeps them although no work runs under it.
    pub(crate) async fn finish_reservations(self: &Arc<Self>) {
        let Ok(client) = self.client(&Arc::from(""), "leasehold service", false) else {
            return pending().await;
        };
        loop {
            self.env.clock.sleep_until(self.env.now() + FINISH_AFTER).await;
            let mut names = std::mem::take(&mut *self.awaited.lock().unpoisoned());
            names.retain(|name| {
                !name.is_companion() && self.target(name).is_ok_and(|target| target.info().at_least)
            });
            let finish = |name| {
                let client = &client;
                async move { drop(self.in_time("unlock", finish_ended(client, &name)).await) }
            };
            stream::iter(names).for_each_concurrent(FINISHES_IN_FLIGHT, finish).await;
        }
    }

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
