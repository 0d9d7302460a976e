//! From a caller's secret key to the public id of its claim.

use std::ops::RangeInclusive;
use std::sync::Arc;

use leasehold::remote::wire::{Code, Problem};
use leasehold::{ClaimId, ClaimRef, Name};
use ring::digest::{Context, SHA256};

use crate::access::{Principal, Right};
use crate::service::{Service, Target};

/// The shortest key holds 128 bits in base64.
pub(crate) const KEY_LENGTHS: RangeInclusive<usize> = 22..=128;

/// A claim of the caller, on a name that it may lock and that this replica may serve.
pub(crate) struct OwnClaim<'a> {
    pub(crate) claim: ClaimRef,
    pub(crate) principal: Arc<str>,
    /// The replica that the claim is bound to; empty if any replica serves it.
    pub(crate) home: &'a str,
    /// Whether the request named that replica.
    pub(crate) is_home_given: bool,
    pub(crate) target: Target<'a>,
}

impl Service {
    /// Finds the claim that a request names. `home` is empty if the caller does not know it yet.
    pub(crate) fn own_claim(
        &self,
        principal: &Principal,
        name: &str,
        key: &str,
        home: &str,
    ) -> Result<OwnClaim<'_>, Problem> {
        let name = Name::new(name)?;
        principal.authorize(Right::Lock, name.as_str())?;
        check_key(key)?;
        if !home.is_empty() && home != self.home {
            let detail = "the claim is bound to another replica, or to this one before its restart; \
                          try the other replicas, and keep the old deadline until one answers";
            return Err(Problem::new(Code::WrongReplica, detail));
        }
        let target = self.target(&name)?;
        let is_home_given = !home.is_empty();
        let home = if target.info().portable_claims { "" } else { &self.home };
        let mut id = claim_id([&principal.name, name.as_str(), key, ""]);
        if !home.is_empty() {
            id = self.current_id(bound_id(id, claim_id([&principal.name, name.as_str(), key, home])));
        }
        Ok(OwnClaim {
            principal: Arc::clone(&principal.name),
            claim: ClaimRef { name, id },
            home,
            is_home_given,
            target,
        })
    }

    /// The id that a bound claim has now: its [second](second_id) if it has joined under that.
    pub(crate) fn current_id(&self, id: ClaimId) -> ClaimId {
        if self.claims.knows(second_id(id)) { second_id(id) } else { id }
    }

    /// A key for a caller that sent none.
    pub(crate) fn generate_key(&self) -> String {
        format!("{:032x}", self.env.rng.next())
    }
}

fn check_key(key: &str) -> Result<(), Problem> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    if KEY_LENGTHS.contains(&key.len()) && key.bytes().all(is_allowed) {
        return Ok(());
    }
    let (min, max) = KEY_LENGTHS.into_inner();
    let detail = format!(
        "`key` must have {min} to {max} letters, digits, `-` or `_`; use 128 random bits, such as a new UUID for each attempt"
    );
    Err(Problem::new(Code::Invalid, detail))
}

/// The id of a principal, name, key and home. Replicas of different versions must agree on it.
///
/// Listings show the id, so it must not reveal the key.
fn claim_id(fields: [&str; 4]) -> ClaimId {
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
const fn bound_id(portable: ClaimId, at_home: ClaimId) -> ClaimId {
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
