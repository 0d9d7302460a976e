//! Maps a caller's secret key to the public id of its claim.

use std::ops::RangeInclusive;
use std::sync::Arc;

use leasehold::remote::wire::{Code, Problem};
use leasehold::{ClaimId, ClaimRef, Name};

use crate::access::Principal;
use crate::service::{Service, Target};
use crate::state::claim_id::{bound_id, claim_id, second_id};
use crate::tokens::right::Right;

/// The allowed lengths of a key. The minimum is the length of 128 bits in base64.
pub(crate) const KEY_LENGTHS: RangeInclusive<usize> = 22..=128;

/// A claim that belongs to the caller. Two checks have passed: the caller has the right to lock this name, and the request does
/// not say that the claim is bound to another replica.
pub(crate) struct OwnClaim<'a> {
    pub(crate) claim: ClaimRef,
    pub(crate) principal: Arc<str>,
    /// The replica that the claim is bound to; empty if any replica serves it.
    pub(crate) home: &'a str,
    /// Whether the request itself named this replica in its `home` field.
    pub(crate) is_home_given: bool,
    pub(crate) target: Target<'a>,
}

impl Service {
    /// Finds the claim that a request refers to by its lock name and `key`, the caller's secret for that claim. `home` is the id
    /// of the only replica that can serve the claim, as the caller got it in an earlier response. It is empty if the caller does
    /// not know it yet, or if any replica can serve the claim.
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

    /// The current id of a claim that is bound to this replica: its [second id](second_id) if it has joined under that, and
    /// otherwise `id`.
    pub(crate) fn current_id(&self, id: ClaimId) -> ClaimId {
        if self.claims.knows(second_id(id)) { second_id(id) } else { id }
    }

    /// Generates a claim's secret key for a caller that did not send one.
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
