//! The namespace as a store of records: one Lease for each lock, for each job record and for the setting.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::BoxStream;
use leasehold_core::engine::Swap;
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::record::document::{self, Cells, Kind, Texts};
use leasehold_core::kit::record::{Read, Record, ServerClock, Store, Write, Written};
use leasehold_core::kit::retry::Attempts;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Claim, Error, Meta, Name, Query, Result};
use serde_json::Value;

use crate::config::Config;
use crate::connection::Connection;
use crate::record::{self, LABEL, Lease, Stored, TTL_MIN};
use crate::wire::Call;
use crate::{doctor, error, watch};

/// The maximum size of a lock's record. It is small because etcd keeps every version until its next compaction, and each renewal
/// writes a new one.
const RECORD_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of a job record or of the setting. Kubernetes allows 256 KiB for all annotations of an object.
const TEXT_BYTES_MAX: usize = 250 * 1024;

#[derive(Debug)]
pub(crate) struct LeaseStore {
    connection: Arc<Connection>,
    cells: Arc<Cells<Connection>>,
    config: Config,
    /// The TTL in the latest write by a holder. The rate limiter also gets it for a holder's read, which has no TTL of its own
    /// and usually follows that write.
    holder_ttl: Mutex<Duration>,
}

impl LeaseStore {
    pub(crate) fn new(connection: Arc<Connection>, config: Config) -> Self {
        let cells = Arc::new(Cells::new(connection.clone(), connection.env.clone()));
        Self { connection, cells, config, holder_ttl: Mutex::new(TTL_MIN) }
    }

    /// Returns and remembers the shortest TTL of the holders in `record`. If there are none, returns the remembered TTL.
    fn holder_ttl(&self, record: Option<&Record>) -> Duration {
        let mut latest = self.holder_ttl.lock().unpoisoned();
        let lives = record.into_iter().flat_map(record::holders).map(|claim| claim.life);
        *latest = lives.min().unwrap_or(*latest);
        *latest
    }

    /// Microseconds since 1970 on the local clock, corrected by the server's.
    fn wall_micros(&self) -> u64 {
        let env = &self.connection.env;
        let local = env.clock.wall_micros();
        self.server_clock().map_or(local, |clock| clock.token_floor(local, env.now()))
    }
}

fn parse(operation: &'static str, object: Value) -> Result<Lease> {
    Lease::parse(object).ok_or_else(|| error::foreign(operation, "a Lease is incomplete"))
}

/// Sends a request for one Lease, and returns the record in the response.
async fn request(connection: &Connection, call: Call<'_>) -> Result<Option<Stored>> {
    let Some(object) = connection.send(&call).await? else { return Ok(None) };
    Ok(Some(parse(call.operation, object)?.decode(call.operation)?.1))
}

/// Visits all Leases that match a label selector.
pub(crate) async fn list(
    connection: &Connection,
    labels: &str,
    mut visit: impl FnMut(Value) -> Result<()>,
) -> Result<()> {
    let mut after = String::new();
    loop {
        let mut page =
            connection.send(&Call::list(&connection.namespace, labels, &after)).await?.unwrap_or_default();
        let items =
            page["items"].as_array_mut().ok_or_else(|| error::foreign("look", "a list has no items"))?;
        items.drain(..).try_for_each(&mut visit)?;
        match page["metadata"]["continue"].as_str() {
            None | Some("") => return Ok(()),
            Some(next) => after = next.to_owned(),
        }
    }
}

impl Store for LeaseStore {
    type Version = Option<Lease>;

    async fn read(&self, read: Read<'_>) -> Result<Stored> {
        let mut call =
            Call::get(read.operation, &self.connection.namespace, &document::key(Kind::Lock, read.name));
        call.holder_ttl = read.is_for_holder.then(|| self.holder_ttl(None));
        Ok(request(&self.connection, call).await?.unwrap_or_default())
    }

    async fn swap(&self, write: Write<'_>, from: &Stored, to: Record) -> Result<Written<Self::Version>> {
        let lease = Lease::encode(write.name, from, &to, Duration::from_micros(self.wall_micros()));
        let mut call = Call::put(write.operation, &self.connection.namespace, &lease);
        call.attempts = Some(write.attempts);
        call.holder_ttl = write.is_for_holder.then(|| self.holder_ttl(Some(&from.record)));
        match request(&self.connection, call).await? {
            Some(stored) if stored.record.revision != to.revision => Err(error::altered(write.operation)),
            stored => Ok(stored.map_or(Written::Conflict(None), Written::Done)),
        }
    }

    fn watch(&self, name: &Name) -> Option<BoxStream<'static, Stored>> {
        Some(watch::watch(self.connection.clone(), document::key(Kind::Lock, name)))
    }

    /// Lists the locks that have claims, including Leases that only other programs use.
    async fn list(&self, query: &Query) -> Result<Vec<(Name, Record)>> {
        let mut records = Vec::new();
        let visit = |object| {
            let lease = parse("look", object)?;
            let plain =
                Name::new(lease.key()).ok().filter(|name| document::key(Kind::Lock, name) == lease.key());
            let (name, Stored { record, .. }) = lease.decode("look")?;
            let is_wanted =
                |name: &Name| name.as_str().starts_with(&query.prefix) && Some(name) > query.after.as_ref();
            let name = name.or(plain).filter(|name| is_wanted(name) && !record.claims.is_empty());
            records.extend(name.map(|name| (name, record)));
            Ok(())
        };
        list(&self.connection, &format!("{LABEL} notin (job,setting)"), visit).await?;
        Ok(records)
    }

    fn fits<'a>(&self, name: &Name, claims: impl Iterator<Item = &'a Meta>) -> bool {
        document::size(name, claims) <= RECORD_BYTES_MAX
    }

    fn too_large(&self, claim: &Claim) -> Error {
        error::too_large("lock", &format!("an owner of {} bytes", claim.meta.owner.len()), RECORD_BYTES_MAX)
    }

    fn token_floor(&self, last: u64) -> u64 {
        last.max(self.wall_micros())
    }

    fn server_clock(&self) -> Option<ServerClock> {
        self.connection.server_clock()
    }

    async fn setting(&self, change: Option<Swap>) -> Result<Option<String>> {
        self.cells.setting(change).await
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(self.cells.clone())
    }

    async fn examine(&self) -> Result<Vec<Finding>> {
        doctor::all(&self.connection, &self.config).await
    }
}

fn operation(kind: Kind) -> &'static str {
    if kind == Kind::Job { "job" } else { "setting" }
}

/// The text that a Lease stores. It is empty if the annotation is missing, and the caller then reports it as damaged.
fn text(lease: &Lease) -> Vec<u8> {
    lease.document().unwrap_or_default().into()
}

impl Texts for Connection {
    type Version = Lease;

    async fn get(&self, kind: Kind, key: &str) -> Result<Option<(Vec<u8>, Lease)>> {
        let object = self.send(&Call::get(operation(kind), &self.namespace, key)).await?;
        let lease = object.map(|object| parse(operation(kind), object)).transpose()?;
        Ok(lease.map(|lease| (text(&lease), lease)))
    }

    async fn put(
        &self,
        kind: Kind,
        key: &str,
        version: Option<Lease>,
        text: String,
        attempts: &Attempts,
    ) -> Result<bool> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(error::too_large(
                operation(kind),
                &format!("a text of {} bytes", text.len()),
                TEXT_BYTES_MAX,
            ));
        }
        let mut lease = version.unwrap_or_else(|| Lease::new(kind, key));
        lease.set_document(text);
        let call = Call { attempts: Some(attempts), ..Call::put(operation(kind), &self.namespace, &lease) };
        Ok(self.send(&call).await?.is_some())
    }

    async fn jobs(&self) -> Result<Vec<(String, Vec<u8>)>> {
        let mut jobs = Vec::new();
        let visit = |object| {
            let lease = parse("look", object)?;
            jobs.push((lease.key().to_owned(), text(&lease)));
            Ok(())
        };
        list(self, &format!("{LABEL}=job"), visit).await?;
        Ok(jobs)
    }
}
