//! From a caller's secret key to the public id of its claim.

use std::ops::RangeInclusive;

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
    /// The replica that the claim is bound to; empty if any replica serves it.
    pub(crate) home: &'a str,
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
        let home = if target.info().portable_claims { "" } else { &self.home };
        let id = claim_id([&principal.name, name.as_str(), key, home]);
        Ok(OwnClaim { claim: ClaimRef { name, id }, home, target })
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
/// Listings show the id, so it must not reveal the key. With the home in it, one key is two separate claims on two replicas: an
/// engine with sessions would otherwise have two contenders with one id, and could grant both.
fn claim_id(fields: [&str; 4]) -> ClaimId {
    let mut hash = Context::new(&SHA256);
    for field in fields {
        hash.update(&(field.len() as u64).to_be_bytes());
        hash.update(field.as_bytes());
    }
    ClaimId(hash.finish().as_ref()[..16].iter().fold(0, |id, byte| id << 8 | u128::from(*byte)))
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
