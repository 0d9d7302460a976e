//! The *notice*: the part of an announcement that differs between clients with the same routes. It is the payload of a separate
//! claim, so that a change of it leaves the routes' digest alone.

use std::collections::BTreeMap;

use leasehold_core::Engine;
use leasehold_core::engine::Reach;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh64::xxh64;

use crate::connection::tier::Tier;

const TAG: &str = "notice ";
/// The most bytes of engine names and identities in a notice. Further engines are left out, so that the notice fits into a
/// payload.
const ENGINES_BYTES_MAX: usize = 900;
/// The prefix of the identity of a host-local engine, of which each host has its own instance.
const LOCAL: &str = "local:";

/// The *identity* of each engine, a random number that the engine stores, by the engine's name. The identity is empty if the
/// engine has none, and missing if the client has not reached the engine.
pub(super) type Identities = BTreeMap<String, String>;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Notice {
    /// The hash of the announced routes, which says to which announcement this notice belongs.
    pub(super) digest: u64,
    /// The wall time, in microseconds, since which clients have been running with these routes and engines. This is the client's
    /// *rank*: if nothing else decides which of two clients came first, the lower value wins.
    pub(super) since: u64,
    /// The TTL of the announcement.
    pub(super) ttl_ms: u64,
    pub(super) engines: Identities,
}

impl Notice {
    pub(super) fn payload(&self) -> String {
        let mut bytes = 0;
        let engines = self.engines.clone().into_iter().take_while(|(name, identity)| {
            bytes += name.len() + identity.len() + 6;
            bytes <= ENGINES_BYTES_MAX
        });
        format!("{TAG}{}", json(&Self { engines: engines.collect(), ..*self }))
    }

    pub(super) fn parse(payload: &str) -> Option<Self> {
        serde_json::from_str(payload.strip_prefix(TAG)?).ok()
    }

    /// Whether some engine name has one known identity in this notice, and a different one in `others`.
    pub(super) fn conflicts(&self, others: &Identities) -> bool {
        others
            .keys()
            .any(|name| known(&self.engines, name).zip(known(others, name)).is_some_and(|(a, b)| a != b))
    }
}

/// The identity that this client announces for an engine; `None` until it has read the engine's move record, in which the
/// identity is stored.
pub(super) fn identity(tier: &Tier) -> Option<String> {
    if tier.info().reach < Reach::Network {
        // A hash of the URL replaces the stored identity, which differs on each host and would make every host's announcement
        // unique.
        return Some(format!("{LOCAL}{:016x}", xxh64(tier.url().0.as_bytes(), 0)));
    }
    tier.known_record().map(|_| tier.identity().map(|identity| identity.0).unwrap_or_default())
}

pub(super) fn known<'a>(engines: &'a Identities, name: &str) -> Option<&'a str> {
    engines.get(name).map(String::as_str).filter(|identity| !identity.is_empty())
}

pub(super) fn is_local(identity: &str) -> bool {
    identity.starts_with(LOCAL)
}

pub(super) fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("routes consist of strings, lists and maps with string keys")
}
