//! Finds out whether a lock was lost, and why.

use std::future::ready;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use leasehold::{ErrorKind, Lease, Moment, Query};
use leasehold_core::engine::ClaimView;

use super::session::Session;
use crate::engine::LEAVE_PATIENCE;
use crate::exit::{Failure, LOST};
use crate::guardian::{LOST_GRACE, MARGIN};

/// How long the engine gets to say what protects a lost lock.
const PROTECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a lost lock is looked up during the grace period, while something protects it.
const PROTECTED_POLL: Duration = Duration::from_millis(500);

/// The start of the owner under which every engine lists its pause.
const PAUSE_OWNER: &str = "leasehold pause";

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
    let claims = claims(session, lease, timeout).await;
    claims.is_some_and(|claims| !claims.iter().any(|claim| is_own(session, lease, claim))) && lease.is_valid()
}

/// What still keeps others from getting a lock whose renewal the engine has refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Protection {
    /// The claim is only revoked. The engine lists it until its TTL ends.
    Revoked,
    /// Only the engine's pause holds the lock, at least until this time.
    Paused(Moment),
    /// Another command may be running.
    Nothing,
}

/// Reads the protection of a lost lock. Returns `None` if it is unknown.
pub(super) async fn protection(session: &Session, lease: &Lease) -> Option<Protection> {
    lease.renewal_error().filter(|error| error.kind() == ErrorKind::Lost)?;
    let asked = session.client.clock().now();
    let claims = claims(session, lease, PROTECTION_TIMEOUT).await?;
    if claims.iter().any(|claim| claim.revoked && is_own(session, lease, claim)) {
        return Some(Protection::Revoked);
    }
    // A pause that is about to end must not leave the command less time than no pause would.
    let left = pause_left(&claims).filter(|left| *left > LOST_GRACE + MARGIN);
    Some(left.map_or(Protection::Nothing, |left| Protection::Paused(asked + left)))
}

/// Yields `first`, and then keeps reading the protection, because no renewal would show that `unlock --force` has ended it.
/// Another client may also start a pause just after the loss.
pub(super) fn follow_protection(
    session: &Session,
    lease: &Lease,
    first: impl Future<Output = Option<Protection>>,
) -> impl Stream<Item = Protection> {
    let clock = session.client.clock();
    let read_again = move |last: Option<Protection>| async move {
        let is_protected = last.is_some_and(|last| last != Protection::Nothing);
        clock.sleep_until(clock.now() + if is_protected { PROTECTED_POLL } else { LOST_GRACE / 5 }).await;
        let read = protection(session, lease).await;
        Some((read, read.or(last)))
    };
    let from = move |first| stream::iter([first]).chain(stream::unfold(first, read_again));
    stream::once(first).flat_map(from).filter_map(ready)
}

/// The rest of the pause, if it is the only holder among these claims.
fn pause_left(claims: &[ClaimView]) -> Option<Duration> {
    let mut holders = claims.iter().filter(|claim| claim.is_held());
    let holder = holders.next().filter(|_| holders.next().is_none())?;
    (holder.is_foreign() && holder.meta.owner.starts_with(PAUSE_OWNER)).then_some(holder.ttl_left)
}

/// The claims that the engine lists for the lease's lock. `None` means that they are unknown.
async fn claims(session: &Session, lease: &Lease, timeout: Duration) -> Option<Vec<ClaimView>> {
    let Session { client, info, .. } = session;
    // With session locks, the server does not track claims, and the release itself reports a lost session.
    if info.own_queues {
        return None;
    }
    let (name, clock) = (lease.name(), client.clock());
    let page = clock.in_time(clock.now() + timeout, client.inspect(Query::exactly(name))).await?.ok()?;
    Some(page.queue(name).map(|queue| queue.claims).unwrap_or_default())
}

fn is_own(Session { info, .. }: &Session, lease: &Lease, claim: &ClaimView) -> bool {
    // Match by token if the id may differ: a quorum gives each attempt of a claim its own id, and a lock service may run on
    // a quorum.
    claim.id == lease.id() || (info.majority || info.is_service) && claim.token == Some(lease.token())
}

#[cfg(test)]
mod tests {
    use leasehold::{ClaimId, Meta, Token};

    use super::*;

    #[test]
    fn a_pause_protects_only_as_the_sole_holder() {
        let left = Duration::from_secs(7);
        let claim = |id, token, owner: &str| ClaimView {
            id: ClaimId(id),
            weight: 1,
            token: Token::new(token),
            age: Duration::ZERO,
            ttl_left: left,
            revoked: false,
            minimum_hold: false,
            is_overdue: false,
            meta: Meta { owner: owner.into(), payload: None },
        };
        let pause = || claim(0, 0, "leasehold pause (lost tables)");
        assert_eq!(pause_left(&[pause(), claim(1, 0, "a waiter")]), Some(left));
        assert_eq!(pause_left(&[pause(), claim(1, 5, "a holder")]), None);
        assert_eq!(pause_left(&[claim(0, 0, "another client")]), None);
        assert_eq!(pause_left(&[claim(1, 5, "leasehold pause")]), None);
        assert_eq!(pause_left(&[]), None);
    }
}
