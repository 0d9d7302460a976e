//! The stored form of a claim: the data of a contender's node, as JSON. Curator stores an address there, and
//! kazoo an identifier.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::Claim;
use leasehold_core::claim::Meta;
use serde::{Deserialize, Serialize};

/// The version of the format. Data without this version is treated as another program's.
const VERSION: u32 = 1;

/// Curator writes this into a holder's node to request a release.
pub(crate) const CURATOR_REVOKE: &[u8] = b"__REVOKE__";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    leasehold: u32,
    owner: Arc<str>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    payload: Option<Arc<str>>,
    ttl_ms: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) revoked: bool,
    /// Whether this semaphore permit has been granted. The holder writes it to trigger the next waiter's watch. The
    /// field's name is part of the stored format.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) let_in: bool,
}

impl Record {
    pub(crate) fn of(claim: &Claim) -> Self {
        Self {
            leasehold: VERSION,
            owner: Arc::clone(&claim.meta.owner),
            payload: claim.meta.payload.clone(),
            ttl_ms: u64::try_from(claim.ttl.as_millis()).unwrap_or(u64::MAX),
            revoked: false,
            let_in: false,
        }
    }

    pub(crate) fn granted(self) -> Self {
        Self { let_in: true, ..self }
    }

    pub(crate) fn revoked(self) -> Self {
        Self { revoked: true, ..self }
    }

    pub(crate) fn write(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("texts and numbers can be written")
    }

    /// Returns `None` for another program's data.
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok().filter(|data: &Self| data.leasehold == VERSION)
    }

    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }

    pub(crate) fn meta(self) -> Meta {
        Meta { owner: self.owner, payload: self.payload }
    }
}

/// Describes another program's contender, with its data if that is printable.
pub(crate) fn foreign(bytes: &[u8]) -> Meta {
    let readable = std::str::from_utf8(bytes).ok().filter(|text| !text.chars().any(char::is_control));
    let owner = match readable {
        Some(text) if !text.is_empty() => format!("another client: {text}"),
        _ => "another client".to_owned(),
    };
    Meta { owner: owner.into(), payload: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip_and_foreign_data_is_not_parsed() {
        let data = Record {
            leasehold: VERSION,
            owner: "host:1".into(),
            payload: Some("größe".into()),
            ttl_ms: 30_000,
            revoked: true,
            let_in: true,
        };
        assert_eq!(Record::read(&data.write()), Some(data));
        for other in
            [&b""[..], b"127.0.0.1", b"__REVOKE__", b"{}", b"{\"leasehold\":2,\"owner\":\"\",\"ttl_ms\":1}"]
        {
            assert_eq!(Record::read(other), None);
        }
        assert_eq!(&*foreign(b"127.0.0.1").owner, "another client: 127.0.0.1");
        assert_eq!(&*foreign(b"\xff").owner, "another client");
    }
}
