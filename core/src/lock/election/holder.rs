//! Reads which process holds an election's mutex, and whether that process has begun to lead.
//!
//! An engine grants the lock to the first waiter even if that process has died. So a campaign holds a [standby
//! marker](Companion::standby) while it waits, and releases it before it leads. A holder without a marker is the leader.
//! That includes plain mutexes, which never have a marker.

use std::time::Duration;

use super::companion::Companion;
use super::{Election, Leader};
use crate::engine::ClaimView;
use crate::error::{Error, ErrorKind, Result};
use crate::token::Token;

/// The tolerance when the ages of two claims are compared. It allows for rounding, and for nodes of a quorum that received a
/// claim at different times.
const AGE_SLACK: Duration = Duration::from_millis(100);

/// The holder of an election's mutex.
pub(super) enum Holder {
    None,
    /// A waiting candidate that has been granted the lock, and has not begun to lead.
    Standby,
    /// The leader, and what is left of its lease; zero if that is unknown.
    Leader(Leader, Duration),
}

impl Holder {
    pub(super) fn leader(self) -> Option<Leader> {
        match self {
            Self::Leader(leader, _) => Some(leader),
            Self::None | Self::Standby => None,
        }
    }
}

impl Election {
    /// Whether the engine supports elections but does not show the leader to other clients.
    pub(super) fn hides_leader(&self) -> bool {
        self.with_info(|info| info.own_queues).unwrap_or(false)
    }

    /// Fails if the engine [hides the leader](Self::hides_leader).
    pub(super) fn require_visible_leader(&self) -> Result<()> {
        let Some(engine) = self.with_info(|info| info.own_queues.then_some(info.engine))? else {
            return Ok(());
        };
        let why = format!("the engine `{engine}` does not tell a leader's address to others");
        Err(Error::new(ErrorKind::Unsupported, "look for the leader", why).with("lock", &self.mutex.name))
    }

    /// Reads the holder. `known` is the token of a holder that has already been seen to lead, which saves a request.
    pub(super) async fn holder(self, known: Option<Token>) -> Result<Holder> {
        let clock = self.mutex.client.clock();
        let began = clock.now();
        let claims = self.claims_of(&self.mutex.name).await?;
        // On an engine that hides the leader, the read above only checks that the engine answers.
        if self.hides_leader() {
            return Ok(Holder::None);
        }
        let markers = async {
            let Some(standby) = Companion::standby(&self) else { return Ok(Vec::new()) };
            standby.claims().await
        };
        Ok(match find_holder(&claims, known, markers, || clock.now().since(began)).await? {
            Some((_, true)) => Holder::Standby,
            Some((ClaimView { token: Some(token), meta, ttl_left, .. }, false)) => {
                let (address, owner) = (meta.payload.clone().unwrap_or_default(), meta.owner.clone());
                Holder::Leader(Leader { address, owner, token: *token }, *ttl_left)
            }
            _ => Holder::None,
        })
    }
}

/// Finds the holder among the `claims` of an election's mutex, and whether it is only a standby. Not part of the stable API.
///
/// `markers` reads the claims of the companion lock [`STANDBY_COMPANION`](super::STANDBY_COMPANION). It is not awaited if the holder
/// has the token `known`, which has already been seen to lead. `elapsed` returns the time since the read of `claims` began.
///
/// # Errors
/// If the markers cannot be read.
///
/// # Cancel safety
/// This function is cancel safe if `markers` is.
pub async fn find_holder(
    claims: &[ClaimView],
    known: Option<Token>,
    markers: impl Future<Output = Result<Vec<ClaimView>>>,
    elapsed: impl FnOnce() -> Duration,
) -> Result<Option<(&ClaimView, bool)>> {
    let Some(holder) = live_holder(claims) else { return Ok(None) };
    if holder.token == known || holder.meta.payload.is_none() {
        return Ok(Some((holder, false)));
    }
    let markers = match markers.await {
        // Assume that there are no markers, because the user may have access only to the election's own name.
        Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Refused) => Vec::new(),
        markers => markers?,
    };
    Ok(Some((holder, is_marked(holder, claims, &markers, elapsed()))))
}

/// Whether the holder among `claims` is only a standby, given the `markers` that were read at most `skew` later.
pub(crate) fn standby_among(claims: &[ClaimView], markers: &[ClaimView], skew: Duration) -> bool {
    live_holder(claims).is_some_and(|holder| is_marked(holder, claims, markers, skew))
}

fn live_holder(claims: &[ClaimView]) -> Option<&ClaimView> {
    claims.iter().find(|claim| claim.token.is_some() && !claim.looks_dead())
}

/// Whether one of the standby `markers` belongs to the holder, which means that the holder has not begun to lead. The markers
/// were read at most `skew` after the election's `claims`.
///
/// Several processes can have the same owner and address, for example after a container has restarted. So a marker that is
/// older than the holder's claim is ignored, because an earlier such process left it. And each waiter with the same owner
/// and address is assumed to own one of the remaining markers.
fn is_marked(holder: &ClaimView, claims: &[ClaimView], markers: &[ClaimView], skew: Duration) -> bool {
    let is_alike = |claim: &&ClaimView| claim.meta == holder.meta;
    let markers =
        markers.iter().filter(is_alike).filter(|marker| marker.age <= holder.age + skew + AGE_SLACK);
    markers.count() >= claims.iter().filter(is_alike).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::claim::{ClaimId, Meta};

    fn claim(owner: &str, age: u64) -> ClaimView {
        let (age, meta) =
            (Duration::from_secs(age), Meta { owner: owner.into(), payload: Some("a:80".into()) });
        ClaimView {
            id: ClaimId(1),
            weight: 1,
            token: None,
            age,
            ttl_left: Duration::ZERO,
            revoked: false,
            minimum_hold: false,
            is_overdue: false,
            meta,
        }
    }

    #[test]
    fn the_markers_of_other_processes_do_not_hide_a_leader() {
        let (holder, twin) = (claim("a", 9), claim("a", 5));
        for (waiter, marker, expected) in [
            (None, claim("a", 9), true),
            (None, claim("b", 9), false),
            (None, claim("a", 20), false),
            (Some(twin.clone()), twin, false),
        ] {
            let claims: Vec<_> = [holder.clone()].into_iter().chain(waiter).collect();
            assert_eq!(
                is_marked(&holder, &claims, std::slice::from_ref(&marker), Duration::ZERO),
                expected,
                "{marker:?}"
            );
        }
    }
}
