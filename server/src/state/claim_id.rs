//! How a claim's public id is derived from its key.

use leasehold::ClaimId;
use ring::digest::{Context, SHA256};

/// The id of a principal, name, key and home. Replicas of different versions must agree on it.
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

/// The first id of a bound claim. Its upper half is that of the id without a home, by which other replicas recognize the key.
///
/// Its lower half depends on the home, so that one key is two separate claims on two replicas. An engine with sessions would
/// otherwise have two contenders with one id, and could grant both.
pub(crate) const fn bound_id(portable: ClaimId, at_home: ClaimId) -> ClaimId {
    const LOWER: u128 = u64::MAX as u128;
    ClaimId(portable.0 & !LOWER | at_home.0 & LOWER & !1)
}

/// The id under which a bound claim joins as another kind of lock, after the engine has refused its first.
pub(crate) const fn second_id(id: ClaimId) -> ClaimId {
    ClaimId(id.0 | 1)
}

/// Whether `listed` is the claim that the key of the bound claim `own` has at another replica.
pub(crate) fn is_at_other_home(own: ClaimId, listed: ClaimId) -> bool {
    own.0 >> 64 == listed.0 >> 64 && second_id(own) != second_id(listed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_of_a_key_never_changes() {
        assert_eq!(
            claim_id(["shop", "stock/42", "0123456789abcdef012345", ""]).to_string(),
            "32f97f82da7ca2dd1d16630848ebcd0c"
        );
    }

    #[test]
    fn fields_cannot_run_into_each_other() {
        assert_ne!(claim_id(["ab", "c", "key", ""]), claim_id(["a", "bc", "key", ""]));
    }
}
