//! Finds out whether a lock was lost, and why.

use std::time::Duration;

use leasehold::{ErrorKind, Lease, Query};
use leasehold_core::engine::ClaimView;

use super::session::Session;
use crate::engine::LEAVE_PATIENCE;
use crate::exit::{Failure, LOST};

/// How long the engine gets to say whether a lost claim was revoked.
const REVOKED_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a revoked claim is looked up during the grace period.
const REVOKED_POLL: Duration = Duration::from_millis(500);

/// The cause of a loss if the engine lists the claim as revoked.
pub(super) const REVOKED: &str = "an operator revoked it with `unlock`";
/// The same for a command under a reservation.
pub(super) const RELEASED: &str = "its reservation was ended";
/// The cause of a loss if the engine no longer lists a claim whose lease is valid. The text names every possibility, because no
/// engine records who removed a claim.
pub(super) const REMOVED: &str = "it was removed before its lease ended: by an operator with `unlock --force`, or by a restart, \
                                  a failover, a lost session or a clock jump at the engine";
/// The cause of a loss if the deadline has passed although no renewal has failed.
const EXPIRED: &str =
    "no renewal was confirmed in time; the engine was slow, or leasehold was stopped or stalled";

/// The failure for a lost lock. Without a known `cause`, it gives the error of the last renewal.
pub(super) fn lost(lease: &Lease, when: &str, cause: Option<&str>) -> Failure {
    let renewal = lease.renewal_error().map(|error| error.report());
    let cause = cause.or(renewal.as_deref()).unwrap_or(EXPIRED);
    Failure::new(LOST, format!("`{}` was lost {when}: {cause}", lease.name()))
}

/// Whether the claim of a valid lease has been removed. Most engines do not report that before the next renewal, and a release
/// cannot always tell. A revoked claim is not removed: it still excludes others.
pub(super) async fn is_removed(session: &Session, lease: &Lease) -> bool {
    // Use at most half of the remaining lease for this check, so that the release can still be sent in time.
    let timeout = LEAVE_PATIENCE.min(lease.remaining() / 2);
    matches!(own_claim(session, lease, timeout).await, Some(None)) && lease.is_valid()
}

/// Whether the engine has refused a renewal because the claim was revoked. It lists such a claim only until its TTL ends.
pub(super) async fn is_revoked(session: &Session, lease: &Lease) -> bool {
    lease.renewal_error().is_some_and(|error| error.kind() == ErrorKind::Lost)
        && own_claim(session, lease, REVOKED_TIMEOUT).await.flatten().is_some_and(|claim| claim.revoked)
}

/// Resolves when the engine no longer lists a revoked claim, as after `unlock --force`. No renewal would show that.
pub(super) async fn revoked_is_removed(session: &Session, lease: &Lease) {
    let clock = session.client.clock();
    loop {
        clock.sleep_until(clock.now() + REVOKED_POLL).await;
        if matches!(own_claim(session, lease, REVOKED_TIMEOUT).await, Some(None)) {
            return;
        }
    }
}

/// The lease's claim, if the engine lists it. The outer `None` means that this is unknown.
async fn own_claim(session: &Session, lease: &Lease, timeout: Duration) -> Option<Option<ClaimView>> {
    let Session { client, info, .. } = session;
    // With session locks, the server does not track claims, and the release itself reports a lost session.
    if info.own_queues {
        return None;
    }
    let (name, clock) = (lease.name(), client.clock());
    let page = clock.in_time(clock.now() + timeout, client.inspect(Query::exactly(name))).await?.ok()?;
    // Match by token if the id may differ: a quorum gives each attempt of a claim its own id, and a lock service may run on
    // a quorum.
    let by_token = info.majority || info.is_service;
    let is_own = |claim: &ClaimView| claim.id == lease.id() || by_token && claim.token == Some(lease.token());
    Some(page.queue(name).and_then(|queue| queue.claims.into_iter().find(is_own)))
}
