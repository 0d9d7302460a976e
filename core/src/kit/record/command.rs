//! One item of a `join`, a `try_claim`, a `refresh` or a `leave`.

use crate::{Claim, ClaimId, Leave, Name, Refresh};

/// A request for one claim.
#[derive(Clone, Debug)]
pub(super) enum Command {
    Join(Claim),
    Try(Claim),
    Refresh(Refresh),
    Leave(Leave),
}

impl Command {
    pub(super) fn name(&self) -> &Name {
        match self {
            Self::Join(claim) | Self::Try(claim) => &claim.name,
            Self::Refresh(refresh) => &refresh.claim.name,
            Self::Leave(leave) => &leave.claim.name,
        }
    }

    pub(super) fn id(&self) -> ClaimId {
        match self {
            Self::Join(claim) | Self::Try(claim) => claim.id,
            Self::Refresh(refresh) => refresh.claim.id,
            Self::Leave(leave) => leave.claim.id,
        }
    }

    /// The claim that this command may add to the queue.
    pub(super) fn claim(&self) -> Option<&Claim> {
        match self {
            Self::Join(claim) | Self::Try(claim) => Some(claim),
            Self::Refresh(_) | Self::Leave(_) => None,
        }
    }

    /// The name of the operation, for error messages.
    pub(super) fn operation(&self) -> &'static str {
        match self {
            Self::Join(_) | Self::Try(_) => "lock",
            Self::Refresh(_) => "renew",
            Self::Leave(_) => "release",
        }
    }
}

/// Groups commands, each paired with its index in the request, by lock. Keeps their order within each lock.
pub(super) fn by_lock(mut commands: Vec<(usize, Command)>) -> Vec<(Vec<usize>, Vec<Command>)> {
    commands.sort_by(|(_, a), (_, b)| a.name().cmp(b.name()));
    let groups = commands.chunk_by(|(_, a), (_, b)| a.name() == b.name());
    groups.map(|group| group.iter().cloned().unzip()).collect()
}
