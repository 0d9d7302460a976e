//! How a claim's public id is derived from its key.

use leasehold::ClaimId;
use ring::digest::{Context, SHA256};

/// Hashes a principal, a lock name, a key and a home into a claim id. Replicas of different versions must compute the same id.
///
/// Listings show the id, so it must not reveal the key.
pub(crate) fn claim_id(fields: [&str; 4]) -> ClaimId {
    let mut hash = Context::new(&SHA256);
    for field in fields {
        hash.update(&(field.len() as u64).to_be_bytes());
        hash.update(field.as_bytes());
    }
    ClaimId(hash.finish().as_ref()[..16].iter().fold(0, |id, byte| id << 8 | u128::from(*byte)))
}

/// The id under which a bound claim first joins. Its upper half comes from the hash without a home, so that other replicas can
/// recognize the key in a listing. Its lowest bit is clear; [`second_id`] sets it.
///
/// The lower half depends on the home, so that the same key gives two separate claims on two replicas. An engine with sessions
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

/// Whether the listed claim has the same key as the bound claim `own`, but belongs to another replica.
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
