//! Recognizes the holds of this process's ancestors by their default owner labels.

use super::Client;
use super::builder::default_owner;
use crate::name::Name;

/// How many parent processes are searched.
const PARENTS_MAX: usize = 64;

/// Whether the owner label `owner`, in the form `host:pid`, names an ancestor of this process.
pub(crate) fn is_ancestor(owner: &str) -> bool {
    let Some((host, pid)) = owner.rsplit_once(':') else { return false };
    default_owner().rsplit_once(':').is_some_and(|(own, _)| own == host)
        && crate::system::ancestors().take(PARENTS_MAX).any(|parent| parent == pid)
}

impl Client {
    /// Whether the engine lists an ancestor of this process as a holder of this lock. This is for the `leasehold` command
    /// and the language libraries.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    #[doc(hidden)]
    pub async fn is_held_by_ancestor(&self, name: &Name) -> bool {
        let mut claims = self.list(name).await.into_iter().flat_map(|queue| queue.claims);
        claims.any(|claim| claim.token.is_some() && !claim.revoked && is_ancestor(&claim.meta.owner))
    }
}
