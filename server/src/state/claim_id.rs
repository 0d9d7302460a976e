//! Derives a claim's public id from its *key*, the secret with which the caller renews and releases the claim.

use leasehold::ClaimId;
use ring::digest::{Context, SHA256};

/// Hashes four fields into a claim id. In order, they are the name of the authenticated caller, the lock's name, the caller's
/// secret key for this claim, and the claim's *home*. The home is the id of the only replica (process of the service) that can
/// serve the claim, or empty for a hash that is the same on every replica. Replicas of different versions must compute the same
/// id.
///
/// Listings show the id, so it must not reveal the secret key.
pub(crate) fn claim_id(fields: [&str; 4]) -> ClaimId {
    let mut hash = Context::new(&SHA256);
    for field in fields {
        hash.update(&(field.len() as u64).to_be_bytes());
        hash.update(field.as_bytes());
    }
    ClaimId(hash.finish().as_ref()[..16].iter().fold(0, |id, byte| id << 8 | u128::from(*byte)))
}

/// The id under which a *bound* claim, which only one replica can serve, first joins. `portable` is the result of `claim_id` with
/// an empty home, and `at_home` is its result with this replica's id as the home.
///
/// The id's upper half comes from `portable`, so that other replicas can recognize a claim with the same secret key in a listing.
/// Its lowest bit is clear; [`second_id`] sets it.
///
/// The lower half comes from `at_home`, so that the same key gives two separate claims on two replicas. An engine with sessions
/// would otherwise have two contenders with the same id, and could grant the lock to both.
pub(crate) const fn bound_id(portable: ClaimId, at_home: ClaimId) -> ClaimId {
    const LOWER: u128 = u64::MAX as u128;
    ClaimId(portable.0 & !LOWER | at_home.0 & LOWER & !1)
}

/// The id under which a bound claim joins again as another kind of lock (a mutex as a writer, or the reverse), after the engine
/// has refused the first `join`. It needs a new id because a bound claim may join only once under each id.
pub(crate) const fn second_id(id: ClaimId) -> ClaimId {
    ClaimId(id.0 | 1)
}

/// Whether the claim `listed` was made with the same secret key as this replica's claim `own`, but is bound to another replica.
pub(crate) fn is_at_other_home(own: ClaimId, listed: ClaimId) -> bool {
    own.0 >> 64 == listed.0 >> 64 && second_id(own) != second_id(listed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claim_id_is_stable_across_versions() {
        assert_eq!(
            claim_id(["shop", "stock/42", "0123456789abcdef012345", ""]).to_string(),
            "32f97f82da7ca2dd1d16630848ebcd0c"
        );
    }

    #[test]
    fn claim_id_depends_on_field_boundaries() {
        assert_ne!(claim_id(["ab", "c", "key", ""]), claim_id(["a", "bc", "key", ""]));
    }
}
