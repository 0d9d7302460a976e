//! The attributes that `layout=aws` shares with two foreign clients: AWS's lock client, and python-dynamodb-lock, which
//! uses the same protocol with other attribute names. leasehold writes both sets, so that each client finds its own.
//!
//! | AWS's client | python-dynamodb-lock | meaning |
//! |---|---|---|
//! | `ownerName` (S) | `owner_name` (S) | the holder |
//! | `leaseDuration` (S), in ms | `lease_duration` (N), in s | a holder is dead once its version has not changed for this long |
//! | `recordVersionNumber` (S) | `record_version_number` (S) | a random value that every renewal replaces; every write is conditional on it |
//! | `isReleased` (S), `1` | | the lock is free |
//! | | `expiry_time` (N) | when DynamoDB may delete the item |
//!
//! While leasehold holds the lock, both versions equal its own `revision`. So a version that differs from `revision` was
//! written by a foreign client. leasehold's attributes stay in such an item for as long as that client leaves them there:
//! it keeps them when it renews, but removes them when it acquires the lock or deletes the item. (AWS's client also keeps
//! them when it acquires the lock, if it is configured to update the existing record.)

use std::time::Duration;

use leasehold_core::Meta;
use leasehold_core::kit::record::StoredClaim;
use serde_json::{Value, json};

use crate::item::{ForeignVersion, Item, Update, decode, number, optional, text};

/// The attributes in which the two foreign clients keep their version.
const VERSIONS: [&str; 2] = ["recordVersionNumber", "record_version_number"];
/// The attribute with which AWS's client marks a lock as free.
pub(crate) const RELEASED: &str = "isReleased";
/// The attribute in which leasehold records its observation of a foreign holder: the `version` that it saw, and when
/// (`seen_s`).
const OBSERVED: &str = "observed";
/// The `expiry_time` that leasehold writes: the end of the year 9999. DynamoDB may delete an item at its `expiry_time`, and
/// leasehold's items must stay, because they keep the token.
const NEVER: u64 = 253_402_300_799;

/// Decodes an item that a foreign client may have written. If that client holds the lock, it appears as the first claim of
/// the queue.
pub(crate) fn read(value: &Value) -> Result<Item, String> {
    let mut item = Item { record: decode(value, optional(value, "revision", text)?)?, version: None };
    let versions = VERSIONS.map(|attribute| (attribute, value[attribute]["S"].as_str()));
    let mut versions = versions.into_iter().filter_map(|(attribute, version)| Some((attribute, version?)));
    match versions.find(|(_, version)| *version != item.record.revision) {
        Some((attribute, version)) => {
            if value[RELEASED]["S"] != "1" {
                item.record.claims.insert(0, foreign_holder(value, version)?);
            }
            item.version = Some(ForeignVersion { attribute, version: version.to_owned() });
        }
        None if item.record.revision.is_empty() => {
            return Err("it has neither `recordVersionNumber` nor `record_version_number`".into());
        }
        None => {}
    }
    Ok(item)
}

fn foreign_holder(value: &Value, version: &str) -> Result<StoredClaim, String> {
    let lease = match value["leaseDuration"]["S"].as_str() {
        Some(millis) => millis.parse().ok().map(Duration::from_millis),
        None => value["lease_duration"]["N"]
            .as_str()
            .and_then(|seconds| seconds.parse().ok())
            .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()),
    };
    let owner = ["ownerName", "owner_name"].iter().find_map(|name| value[*name]["S"].as_str());
    let observed = &value[OBSERVED]["M"];
    let lease = lease.ok_or("its `leaseDuration` or `lease_duration` is not a duration")?;
    Ok(StoredClaim {
        seen: number(observed, "seen_s").ok().filter(|_| observed["version"]["S"] == version),
        ..StoredClaim::foreign(owner.unwrap_or("?"), version, lease)
    })
}

/// Adds the condition that no foreign client has changed the item since it was read as `from`.
pub(crate) fn require_unchanged(update: &mut Update, from: &Item, hash: &str) {
    match &from.version {
        Some(other) => {
            update.name(other.attribute);
            update.value("version", json!({ "S": other.version }));
            update.only_if(format!("#{} = :version", other.attribute));
        }
        None if from.record.revision.is_empty() => {
            update.name_as("key", hash);
            update.only_if("attribute_not_exists(#key)".into());
        }
        None => {
            let version = VERSIONS[0];
            update.name(version);
            // The item has no such version if it was last written without `layout=aws`.
            update.only_if(format!("(attribute_not_exists(#{version}) OR #{version} = :seen)"));
        }
    }
}

/// Stores when a foreign holder was first seen with its current version. The version is stored too, because that holder's
/// renewals leave this attribute in place, and must invalidate the observation.
pub(crate) fn set_observed(update: &mut Update, to: &Item) {
    match to.version.as_ref().zip(to.record.claims.first().and_then(|holder| holder.seen)) {
        Some((other, seen)) => update.put(
            OBSERVED,
            json!({ "M": { "version": { "S": other.version }, "seen_s": { "N": seen.to_string() } } }),
        ),
        None => update.remove(OBSERVED),
    }
}

/// Adds the condition that no foreign client holds the lock. It is for a write that has not read the item first.
pub(crate) fn require_free(update: &mut Update, hash: &str) {
    update.name_as("key", hash);
    update.name(RELEASED);
    update.value("released", json!({ "S": "1" }));
    update.only_if(format!("(attribute_not_exists(#key) OR #{RELEASED} = :released)"));
}

/// Writes the attributes that tell foreign clients who holds the lock and for how long, or that it is free if `holder` is
/// `None`.
pub(crate) fn set_holder(update: &mut Update, revision: &str, holder: Option<(&Meta, Duration)>) {
    let owner = holder.map_or("-", |(meta, _)| &*meta.owner);
    let lease = holder.map_or(0, |(_, lease)| u64::try_from(lease.as_millis()).unwrap_or(u64::MAX));
    update.put("ownerName", json!({ "S": owner }));
    update.put("owner_name", json!({ "S": owner }));
    update.put("leaseDuration", json!({ "S": lease.to_string() }));
    update.put("lease_duration", json!({ "N": format!("{}.{:03}", lease / 1000, lease % 1000) }));
    update.put("expiry_time", json!({ "N": NEVER.to_string() }));
    update.put(VERSIONS[0], json!({ "S": revision }));
    if holder.is_some() {
        update.put(VERSIONS[1], json!({ "S": revision }));
        update.remove(RELEASED);
    } else {
        // python-dynamodb-lock does not know `isReleased`. It takes a lock over once the version has not changed for the
        // lease duration. With no version and a lease of zero, it does so at once.
        update.put(VERSIONS[1], json!({ "NULL": true }));
        update.put(RELEASED, json!({ "S": "1" }));
    }
}

/// The holder to show to foreign clients, which know only one. It is the one with the longest lease, because they must stay
/// out until all holders have expired.
pub(crate) fn holder_of(claims: &[StoredClaim]) -> Option<(&Meta, Duration)> {
    let held = claims.iter().filter(|claim| claim.token.is_some());
    // A foreign client restarts its wait whenever the version changes, so the lease that it sees from now on ends later
    // than the one that it saw before.
    held.map(|claim| (&claim.meta, claim.life)).max_by_key(|(_, life)| *life)
}
