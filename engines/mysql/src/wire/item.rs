//! The unit of which batches consist: one request for one claim.

use std::time::Duration;

use leasehold_core::Name;
use leasehold_core::claim::{Claim, ClaimId, Leave, Manner, Refresh};

/// The request for one claim.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Item<'a> {
    Join(&'a Claim),
    Try(&'a Claim),
    Refresh(&'a Refresh),
    Leave(&'a Leave),
}

impl<'a> Item<'a> {
    pub(crate) fn name(&self) -> &'a Name {
        match *self {
            Self::Join(claim) | Self::Try(claim) => &claim.name,
            Self::Refresh(renewal) => &renewal.claim.name,
            Self::Leave(leave) => &leave.claim.name,
        }
    }

    pub(crate) fn id(&self) -> ClaimId {
        match self {
            Self::Join(claim) | Self::Try(claim) => claim.id,
            Self::Refresh(renewal) => renewal.claim.id,
            Self::Leave(leave) => leave.claim.id,
        }
    }

    /// The claim of a join or a try.
    pub(crate) fn claim(&self) -> Option<&'a Claim> {
        match *self {
            Self::Join(claim) | Self::Try(claim) => Some(claim),
            Self::Refresh(_) | Self::Leave(_) => None,
        }
    }

    /// The requested TTL; `None` for a leave.
    pub(crate) fn ttl(&self) -> Option<Duration> {
        match self {
            Self::Join(claim) | Self::Try(claim) => Some(claim.ttl),
            Self::Refresh(renewal) => Some(renewal.ttl),
            Self::Leave(_) => None,
        }
    }

    pub(crate) fn is_try(&self) -> bool {
        matches!(self, Self::Try(_))
    }

    /// Whether the two requests are equal except for their claim ids and lock names, so that one call can serve both.
    pub(crate) fn has_same_terms(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Join(one), Self::Join(other)) | (Self::Try(one), Self::Try(other)) => {
                let terms = |claim: &Claim| (claim.ttl, claim.capacity, claim.weight, claim.at_least);
                terms(one) == terms(other) && one.meta == other.meta
            }
            (Self::Refresh(one), Self::Refresh(other)) => one.ttl == other.ttl,
            (Self::Leave(one), Self::Leave(other)) => one.manner == other.manner,
            _ => false,
        }
    }

    /// The sort key among concurrent requests for one lock. Leaves come first, because they free capacity.
    pub(crate) fn rank(&self) -> u8 {
        match self {
            Self::Leave(_) => 0,
            Self::Join(_) | Self::Try(_) => 1,
            Self::Refresh(_) => 2,
        }
    }

    /// The first argument of `leasehold_work`.
    pub(crate) fn verb(&self) -> &'static str {
        match self {
            Self::Join(_) | Self::Try(_) => "join",
            Self::Refresh(_) => "refresh",
            Self::Leave(leave) => match leave.manner {
                Manner::Release => "release",
                Manner::Revoke => "revoke",
                Manner::Evict => "evict",
            },
        }
    }
}

/// Splits items, which must be sorted by name, into one group for each lock.
pub(crate) fn by_lock<'s, 'a>(items: &'s [Item<'a>]) -> impl Iterator<Item = &'s [Item<'a>]> {
    items.chunk_by(|one, other| one.name() == other.name())
}
