//! The bucket as a store of records: one object for each lock and each job.

use std::sync::{Arc, OnceLock};

use futures_util::{StreamExt, TryStreamExt, stream};
use leasehold_core::engine::Swap;
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::record::document::{self, Cells, Kind, Texts};
use leasehold_core::kit::record::{Read, Record, ServerClock, Store, Versioned, Write, Written};
use leasehold_core::kit::retry::Attempts;
use leasehold_core::{Claim, Error, ErrorKind, Meta, Name, Query, Result};

use crate::connection::{Bucket, ETag, ETagForm, Object, folder};
use crate::{checks, doctor};

/// The maximum size of a record. It is limited because every change and every poll transfers the whole record.
const RECORD_BYTES_MAX: usize = 256 * 1024;
/// A record with a claim is larger than this, so a listing need not read smaller objects.
const CLAIMED_BYTES_MIN: u64 = 190;
/// How many objects a listing reads at a time. That leaves most of the client's connections to renewals.
const READS_MAX: usize = 16;

fn path(kind: Kind, key: &str) -> String {
    format!("{}/{key}", folder(kind))
}

/// The documents in a bucket.
#[derive(Debug)]
pub(crate) struct Documents {
    pub(crate) bucket: Bucket,
    /// The form in which the store accepts ETags. It is unset if the credentials could only read when the engine was
    /// opened. The first write then runs the probe.
    pub(crate) form: OnceLock<ETagForm>,
}

impl Documents {
    async fn write(
        &self,
        operation: &'static str,
        attempts: &Attempts,
        path: &str,
        version: Option<&ETag>,
        text: String,
    ) -> Result<Option<Object>> {
        let form = match self.form.get() {
            Some(form) => form,
            None => {
                let form = Box::pin(checks::probe(&self.bucket, operation)).await?;
                self.form.get_or_init(|| form)
            }
        };
        self.bucket.put(operation, attempts, path, version.map(|etag| form.of(etag)).as_ref(), text).await
    }

    /// The keys and texts of all documents of a kind that have at least `bytes_min` bytes.
    async fn read_all(
        &self,
        operation: &'static str,
        kind: Kind,
        bytes_min: u64,
    ) -> Result<Vec<(String, Vec<u8>)>> {
        // This leaves out the probe, and the marker that a console creates for a folder.
        let is_key = |key: &str| {
            !key.is_empty()
                && key.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b".-".contains(&b))
        };
        let mut keys = Vec::new();
        for object in self.bucket.list(operation, folder(kind)).await? {
            let key = object.key.rsplit('/').next().filter(|key| object.size >= bytes_min && is_key(key));
            keys.extend(key.map(str::to_owned));
        }
        let reads = stream::iter(keys).map(|key| async move {
            let object = self.bucket.get(operation, &path(kind, &key)).await?;
            Ok(object.map(|object| (key, object.body.to_vec())))
        });
        let texts: Result<Vec<_>> = reads.buffer_unordered(READS_MAX).try_collect().await;
        Ok(texts?.into_iter().flatten().collect())
    }
}

impl Texts for Documents {
    type Version = ETag;

    async fn get(&self, kind: Kind, key: &str) -> Result<Option<(Vec<u8>, ETag)>> {
        let object = self.bucket.get(operation(kind), &path(kind, key)).await?;
        Ok(object.map(|object| (object.body.to_vec(), object.etag)))
    }

    async fn put(
        &self,
        kind: Kind,
        key: &str,
        version: Option<ETag>,
        text: String,
        attempts: &Attempts,
    ) -> Result<bool> {
        Ok(self.write(operation(kind), attempts, &path(kind, key), version.as_ref(), text).await?.is_some())
    }

    async fn jobs(&self) -> Result<Vec<(String, Vec<u8>)>> {
        self.read_all("job", Kind::Job, 0).await
    }
}

fn operation(kind: Kind) -> &'static str {
    if kind == Kind::Job { "job" } else { "setting" }
}

#[derive(Debug)]
pub(crate) struct BucketStore {
    pub(crate) documents: Arc<Documents>,
    pub(crate) cells: Arc<Cells<Documents>>,
    /// The findings about the URL and the environment.
    pub(crate) findings: Vec<Finding>,
}

impl BucketStore {
    pub(crate) fn bucket(&self) -> &Bucket {
        &self.documents.bucket
    }

    fn decode(&self, operation: &'static str, key: &str, text: &[u8]) -> Result<(Name, Record)> {
        let decoded = document::decode(operation, key, text);
        decoded.map_err(|error| error.with("object", self.bucket().show(&path(Kind::Lock, key))))
    }
}

impl Store for BucketStore {
    /// `None` if there is no object.
    type Version = Option<ETag>;

    async fn read(&self, Read { name, operation, .. }: Read<'_>) -> Result<Versioned<Self::Version>> {
        let key = document::key(Kind::Lock, name);
        let Some(object) = self.bucket().get(operation, &path(Kind::Lock, &key)).await? else {
            return Ok(Versioned::default());
        };
        Ok(Versioned { record: self.decode(operation, &key, &object.body)?.1, version: Some(object.etag) })
    }

    async fn swap(
        &self,
        write: Write<'_>,
        from: &Versioned<Self::Version>,
        to: Record,
    ) -> Result<Written<Self::Version>> {
        let Write { name, operation, attempts, .. } = write;
        let (path, text) = (path(Kind::Lock, &document::key(Kind::Lock, name)), document::encode(name, &to));
        Ok(match self.documents.write(operation, attempts, &path, from.version.as_ref(), text).await? {
            Some(object) => Written::Done(Versioned { record: to, version: Some(object.etag) }),
            None => Written::Conflict(None),
        })
    }

    /// Lists the whole folder, because the order of the keys differs from the order of the lock names.
    async fn list(&self, query: &Query) -> Result<Vec<(Name, Record)>> {
        let mut records = Vec::new();
        for (key, text) in self.documents.read_all("look", Kind::Lock, CLAIMED_BYTES_MIN).await? {
            let (name, record) = self.decode("look", &key, &text)?;
            let matches = name.as_str().starts_with(&query.prefix) && Some(&name) > query.after.as_ref();
            if matches && !record.claims.is_empty() {
                records.push((name, record));
            }
        }
        Ok(records)
    }

    fn fits<'a>(&self, name: &Name, claims: impl Iterator<Item = &'a Meta>) -> bool {
        document::size(name, claims) <= RECORD_BYTES_MAX
    }

    fn too_large(&self, claim: &Claim) -> Error {
        let (bytes, limit) = (claim.meta.owner.len(), RECORD_BYTES_MAX / 1024);
        let message = format!(
            "an owner of {bytes} bytes does not fit into a record of {limit} KiB; use a shorter owner"
        );
        Error::new(ErrorKind::InvalidInput, "lock", message)
    }

    fn token_floor(&self, last: u64) -> u64 {
        let env = &self.bucket().env;
        let wall = env.clock.wall_micros();
        last.max(self.server_clock().map_or(wall, |clock| clock.token_floor(wall, env.now())))
    }

    fn server_clock(&self) -> Option<ServerClock> {
        self.bucket().client.server_clock()
    }

    async fn setting(&self, change: Option<Swap>) -> Result<Option<String>> {
        self.cells.setting(change).await
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(self.cells.clone())
    }

    async fn examine(&self) -> Result<Vec<Finding>> {
        Ok([self.findings.clone(), doctor::all(self.bucket()).await?].concat())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use leasehold_core::kit::record::StoredClaim;

    use super::*;

    #[test]
    fn object_size_distinguishes_free_locks_from_claimed_ones() {
        let size =
            |name: &str, record: &Record| document::encode(&Name::new(name).unwrap(), record).len() as u64;
        let revision = "0".repeat(32);
        let free = Record { revision, token: 1_800_000_000_000_000, capacity: 1, claims: Vec::new() };
        assert!(size(&"n".repeat(64), &free) < CLAIMED_BYTES_MIN);
        let id = format!("{:032x}", 1).parse().unwrap();
        let claim = StoredClaim {
            id,
            weight: 1,
            token: None,
            since: 0,
            ..StoredClaim::foreign("", "", Duration::ZERO)
        };
        assert!(size("n", &Record { token: 0, claims: vec![claim], ..free }) >= CLAIMED_BYTES_MIN);
    }
}
