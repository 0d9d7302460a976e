//! Converts between a lock's record and its Lease, including the `spec` that shows the holder to client-go. There is no I/O
//! here.

use std::time::{Duration, UNIX_EPOCH};

use leasehold_core::kit::record::document::{self, Kind};
use leasehold_core::kit::record::{Record, StoredClaim, Versioned};
use leasehold_core::{Name, Result};
use serde_json::{Value, json};

/// The shortest TTL. Holders renew after a third of their TTL, and each renewal advances `renewTime` by at least a second. With
/// a shorter TTL, `renewTime` would run ahead of the clock.
pub(crate) const TTL_MIN: Duration = Duration::from_secs(3);
const ANNOTATION: &str = "leasehold/record";
/// The annotation that records an observation of a foreign holder, which is another program such as client-go. It has the
/// holder's [beat](StoredClaim::beat), a space, and the time at which that beat was [seen](StoredClaim::seen).
const OBSERVED: &str = "leasehold/observed";
pub(crate) const LABEL: &str = "leasehold/kind";
/// How many characters of an owner or of a foreign identity are kept.
const IDENTITY_CHARS_MAX: usize = 128;
/// The lease duration of a foreign holder whose Lease has no `leaseDurationSeconds`. It is client-go's usual value.
const FOREIGN_SECONDS_DEFAULT: u64 = 15;
/// The last second of the year 9999. Later times cannot be formatted as RFC 3339.
const TIME_MAX: Duration = Duration::from_secs(253_402_300_799);

/// A Lease as the server returned it.
#[derive(Clone, Debug)]
pub(crate) struct Lease(Value);

/// A lock's record, and the Lease that stores it. The default value stands for a Lease that does not exist.
pub(crate) type Stored = Versioned<Option<Lease>>;

impl Lease {
    /// Returns `None` unless the object has a name, a `uid` and a `resourceVersion`, without which a write would not be
    /// conditional. Its `spec` and annotations must also be maps or absent, because a write inserts into them.
    pub(crate) fn parse(mut object: Value) -> Option<Self> {
        let is_map = |value: &Value| value.is_object() || value.is_null();
        let has = |field| object["metadata"][field].as_str().is_some_and(|text| !text.is_empty());
        let is_valid = ["name", "uid", "resourceVersion"].into_iter().all(has)
            && is_map(&object["spec"])
            && is_map(&object["metadata"]["annotations"]);
        // `managedFields` need not be sent back, because the server keeps them if a write omits them.
        is_valid.then(|| object["metadata"].as_object_mut())??.remove("managedFields");
        Some(Self(object))
    }

    /// A Lease that does not exist on the server yet.
    pub(crate) fn new(kind: Kind, key: &str) -> Self {
        let kind = match kind {
            Kind::Lock => "lock",
            Kind::Job => "job",
            Kind::Setting => "setting",
        };
        let metadata = json!({"name": key, "labels": {LABEL: kind}});
        Self(json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata}))
    }

    pub(crate) fn key(&self) -> &str {
        self.0["metadata"]["name"].as_str().unwrap_or_default()
    }

    pub(crate) fn document(&self) -> Option<&str> {
        self.0["metadata"]["annotations"][ANNOTATION].as_str()
    }

    pub(crate) fn set_document(&mut self, text: String) {
        self.0["metadata"]["annotations"][ANNOTATION] = text.into();
    }

    pub(crate) fn to_json(&self) -> String {
        self.0.to_string()
    }

    fn holder(&self) -> &str {
        self.0["spec"]["holderIdentity"].as_str().unwrap_or_default()
    }

    /// Decodes the lock's name and record. The name is `None` if only other programs have used the Lease.
    pub(crate) fn decode(self, operation: &'static str) -> Result<(Option<Name>, Stored)> {
        let decoded = self.document().map(|text| document::decode(operation, self.key(), text.as_bytes()));
        let (name, record) = decoded.transpose().map_err(|error| error.with("lease", self.key()))?.unzip();
        let mut record = record.unwrap_or_default();
        if record.claims.is_empty() {
            record.capacity = 0;
        }
        if self.holder() != identity(&record) {
            // Another program has taken or released the Lease. Our holders are revoked but not removed, because they may not
            // have noticed yet, and must keep blocking the queue.
            record.claims.iter_mut().filter(|claim| claim.token.is_some()).for_each(StoredClaim::revoke);
            record.claims.splice(..0, self.foreign_holder());
        }
        Ok((name, Stored { record, version: Some(self) }))
    }

    fn foreign_holder(&self) -> Option<StoredClaim> {
        let spec = &self.0["spec"];
        let life =
            Duration::from_secs(spec["leaseDurationSeconds"].as_u64().unwrap_or(FOREIGN_SECONDS_DEFAULT));
        let owner = shorten(self.holder());
        let holder = (!owner.is_empty()).then(|| StoredClaim::foreign(&owner, &spec.to_string(), life))?;
        let observed = self.0["metadata"]["annotations"][OBSERVED].as_str().unwrap_or_default();
        let seen = observed.strip_prefix(&format!("{} ", holder.beat)).and_then(|seen| seen.parse().ok());
        // For a holder without `renewTime`, `since` is 0, so listings and waiters treat it as probably dead from the start.
        let since = seconds_of(&spec["renewTime"]).map_or(0, |seconds| (seconds + 1) * 1000);
        Some(StoredClaim { since, seen, ..holder })
    }

    fn set_observation(&mut self, foreign: Option<&StoredClaim>) {
        let Some(annotations) = self.0["metadata"]["annotations"].as_object_mut() else { return };
        match foreign.and_then(|holder| Some(format!("{} {}", holder.beat, holder.seen?))) {
            Some(observed) => annotations.insert(OBSERVED.into(), observed.into()),
            None => annotations.remove(OBSERVED),
        };
    }

    /// Builds the Lease that replaces `from` and stores the record `to`. `now` is the time since 1970.
    pub(crate) fn encode(name: &Name, from: &Stored, to: &Record, now: Duration) -> Self {
        let new = || Self::new(Kind::Lock, &document::key(Kind::Lock, name));
        let mut lease = from.version.clone().unwrap_or_else(new);
        lease.set_document(document::encode(name, to));
        let foreign = to.claims.first().filter(|claim| claim.is_foreign());
        lease.set_observation(foreign);
        if foreign.is_some() {
            return lease;
        }
        let is_renewed = |claim: &StoredClaim| {
            !holders(&from.record)
                .any(|old| (old.id, old.beat, old.since) == (claim.id, claim.beat, claim.since))
        };
        let identity = identity(to);
        let is_same_holder = lease.holder() == identity;
        if is_same_holder && !holders(to).any(is_renewed) {
            return lease;
        }
        let spec = &mut lease.0["spec"];
        let mut renewed = now;
        if is_same_holder {
            // client-go notices a renewal only if the whole seconds change.
            renewed =
                renewed.max(Duration::from_secs(seconds_of(&spec["renewTime"]).map_or(0, |last| last + 1)));
        } else if !identity.is_empty() {
            let transitions =
                spec["leaseTransitions"].as_u64().map_or(0, |last| last.wrapping_add(1) % (1 << 31));
            (spec["acquireTime"], spec["leaseTransitions"]) = (time(now), transitions.into());
        }
        let life = holders(to).map(|claim| claim.life).max().unwrap_or_default();
        spec["leaseDurationSeconds"] =
            (life.as_millis().div_ceil(1000).clamp(1, i32::MAX as u128) as u32).into();
        (spec["holderIdentity"], spec["renewTime"]) = (identity.into(), time(renewed));
        lease
    }
}

/// The claims that hold the lock, without the holds of other programs.
pub(crate) fn holders(record: &Record) -> impl Iterator<Item = &StoredClaim> {
    record.claims.iter().filter(|claim| claim.token.is_some() && !claim.is_foreign())
}

/// The `holderIdentity` of a record. Readers compare it with the stored one, so it is part of the stored format.
fn identity(record: &Record) -> String {
    let first = holders(record).next();
    first.map(|claim| format!("{}_{}", shorten(&claim.meta.owner), claim.id)).unwrap_or_default()
}

fn shorten(text: &str) -> String {
    text.chars().take(IDENTITY_CHARS_MAX).collect()
}

fn time(since_1970: Duration) -> Value {
    humantime::format_rfc3339_micros(UNIX_EPOCH + since_1970.min(TIME_MAX)).to_string().into()
}

fn seconds_of(time: &Value) -> Option<u64> {
    Some(humantime::parse_rfc3339(time.as_str()?).ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reservation_cannot_be_renewed_once_another_program_has_changed_the_holder() {
        let id = format!("{:032x}", 1);
        let claim = json!({
            "id": id, "weight": 1, "beat": 1, "life_ms": 60_000, "since_ms": 0, "owner": "o", "token": 1, "at_least_ms": 1,
            "revoked": true, "released": true, "payload": "#leasehold-reservation",
        });
        let record = json!({"leasehold": 1, "name": "a", "revision": "r", "token": 1, "capacity": 1, "claims": [claim]});
        for (holder, is_renewable) in [(&*format!("o_{id}"), true), ("other", false), ("", false)] {
            let lease = Lease(json!({
                "metadata": {"name": "a", "annotations": {ANNOTATION: record.to_string()}},
                "spec": {"holderIdentity": holder},
            }));
            let claim = lease.decode("lock").unwrap().1.record.claims.pop().unwrap();
            // A reservation that can be renewed is stored as a released claim.
            assert_eq!((claim.revoked, claim.released), (true, is_renewable), "{holder}");
        }
    }
}
