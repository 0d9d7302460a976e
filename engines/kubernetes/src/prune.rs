//! Deletes the Leases of locks that have long been free.

use std::time::{Duration, UNIX_EPOCH};

use leasehold_core::kit::record::StoredClaim;
use leasehold_core::kit::retry::Attempts;
use leasehold_core::url::format_duration;
use leasehold_core::{Env, Error, ErrorKind, Name, Result};
use serde_json::{Value, json};

use crate::config::Config;
use crate::connection::Connection;
use crate::record::{LABEL, Lease};
use crate::store;
use crate::wire::Call;

/// The minimum time for which a Lease must be unused before it is deleted. A delayed request to create the Lease carries an old
/// token, and would succeed after a deletion, but its client stops trusting the reply after 5 s. The remaining time covers the
/// error of the clock readings from which tokens start.
const AGE_MIN: Duration = Duration::from_secs(10);

/// Finds and deletes the Leases of unused locks. It needs the verbs `list` and `delete`, and is safe while clients lock.
#[derive(Debug)]
pub struct Pruner(Connection);

/// The Lease of an unused lock, as it was listed.
#[derive(Debug)]
pub struct Unused {
    /// The lock's name.
    pub name: Name,
    key: String,
    preconditions: Value,
}

impl Pruner {
    /// Finds the cluster, and loads the credentials.
    ///
    /// # Errors
    /// As [`open`](crate::open).
    ///
    /// # Cancel safety
    /// It changes nothing.
    pub async fn open(config: &Config, env: Env) -> Result<Self> {
        config.check()?;
        Connection::new(config, env).await.map(Self)
    }

    /// Lists the free locks whose last use and last token are both at least `age` behind the server's clock, sorted by name.
    /// After a deletion, the lock's next token starts from that clock, so it is still higher than the last one.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) for an age below 10 s; [`Unsupported`](ErrorKind::Unsupported) if the server's
    /// responses have no `Date` header; or the error of a request.
    ///
    /// # Cancel safety
    /// It changes nothing.
    pub async fn unused(&self, age: Duration) -> Result<Vec<Unused>> {
        if age < AGE_MIN {
            let message = format!(
                "tokens could fall if a Lease is deleted so soon after its use; give an age of at least {}",
                format_duration(AGE_MIN)
            );
            return Err(Error::new(ErrorKind::InvalidInput, "prune", message));
        }
        let mut found = Vec::new();
        let visit = |object| {
            let clock = self.0.server_clock().ok_or_else(|| {
                let message = "pruning needs the `Date` header, which the server's responses lack; let the proxy forward it";
                Error::new(ErrorKind::Unsupported, "prune", message)
            })?;
            found.extend(unused(object, Duration::from_secs(clock.seconds()).saturating_sub(age)));
            Ok(())
        };
        store::list(&self.0, &format!("{LABEL}=lock"), visit).await?;
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    /// Deletes a Lease. Returns `false` if it has been written or deleted since it was listed.
    ///
    /// # Errors
    /// [`Denied`](ErrorKind::Denied) without the verb `delete`; [`Unavailable`](ErrorKind::Unavailable) if the server does not answer.
    ///
    /// # Cancel safety
    /// If the future is dropped, the Lease may still be deleted.
    pub async fn delete(&self, lease: &Unused) -> Result<bool> {
        let attempts = Attempts::default();
        let call = Call {
            attempts: Some(&attempts),
            ..Call::delete(&self.0.namespace, &lease.key, &lease.preconditions)
        };
        Ok(self.0.send(&call).await?.is_some())
    }
}

/// Returns the Lease if its lock is free and was last used before `cutoff`, which is a time since 1970. A Lease whose record
/// cannot be read is never returned.
fn unused(object: Value, cutoff: Duration) -> Option<Unused> {
    let metadata = &object["metadata"];
    let is_managed = ["ownerReferences", "finalizers"].iter().any(|list| !metadata[list][0].is_null());
    let preconditions = json!({"uid": metadata["uid"], "resourceVersion": metadata["resourceVersion"]});
    let renewed = match object["spec"]["renewTime"].as_str() {
        Some(time) => humantime::parse_rfc3339(time).ok()?.duration_since(UNIX_EPOCH).ok()?,
        None => Duration::ZERO,
    };
    let lease = Lease::parse(object)?;
    let key = lease.key().to_owned();
    let (name, stored) = lease.decode("prune").ok()?;
    // The only claim that pruning judges as ended by the server's clock is a minimum hold that has been released. A hold by
    // another program also appears as a claim, so it keeps the Lease too.
    let has_ended = |claim: &StoredClaim| {
        claim.released
            && claim.seen.is_some_and(|seen| Duration::from_secs(seen).saturating_add(claim.life) < cutoff)
    };
    let is_free = stored.record.claims.iter().all(has_ended) && !is_managed;
    let is_old = renewed.max(Duration::from_micros(stored.record.token)) < cutoff;
    (is_free && is_old).then_some(Unused { name: name?, key, preconditions })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minimum_hold_is_pruned_only_once_released_and_expired() {
        for (released, cutoff, is_unused) in [(true, 161, true), (true, 159, false), (false, 9999, false)] {
            let id = format!("{:032x}", 1);
            let claim = json!({
                "id": id, "weight": 1, "beat": 1, "life_ms": 60_000, "since_ms": 0, "owner": "o", "token": 1, "at_least_ms": 60_000,
                "revoked": true, "released": released, "seen": 100,
            });
            let record = json!({"leasehold": 1, "name": "a", "revision": "r", "token": 1, "capacity": 1, "claims": [claim]});
            let lease = json!({
                "metadata": {"name": "a", "uid": "u", "resourceVersion": "1", "annotations": {"leasehold/record": record.to_string()}},
                "spec": {"holderIdentity": format!("o_{id}")},
            });
            assert_eq!(
                unused(lease, Duration::from_secs(cutoff)).is_some(),
                is_unused,
                "{released}, {cutoff}"
            );
        }
    }
}
