//! Job records. All records of a database are fields of one hash, so that listing them does not have to `SCAN` other
//! programs' keys.

use std::collections::BTreeSet;

use leasehold_core::job::{Call, JobStore, Records};
use leasehold_core::{ErrorKind, ListingHandle, Name, Query, Result};
use redis::{FromRedisValue, ToRedisArgs, cmd};

use crate::config::Config;
use crate::connection::session::Session;
use crate::connection::setup::Server;
use crate::connection::setup::checks::{Eviction, Waiting};
use crate::records::hash::JOBS;
use crate::schema::script::Script;
use crate::state::{INSPECT_PERMITS, Inner, READS_MAX};
use crate::wire;
use crate::wire::info::Facts;

const OPERATION: &str = "job";
/// The maximum number of records in a page, which bounds its memory.
const PAGE_MAX: usize = 1000;
/// How many records one request reads. Replies must stay small, because the server closes a subscribed connection whose
/// unsent replies exceed 32 MB.
const READ_TOGETHER: usize = 100;
/// How many records the server examines for one request, while it serves no other client. Each request costs a round trip.
const SCAN_COUNT: u32 = 10_000;

impl JobStore for Inner {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(async move { self.field(OPERATION, JOBS, &self.job_field(name.as_str()), None).await })
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(async move {
            let field = self.job_field(name.as_str());
            let previous = self.field(OPERATION, JOBS, &field, Some([expected, new])).await?;
            Ok(previous.unwrap_or_default() == expected.unwrap_or_default())
        })
    }

    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> Call<'a, Records> {
        Box::pin(self.list_jobs(Query { limit: query.limit.min(PAGE_MAX), ..query.clone() }, handle))
    }

    fn warning<'a>(&'a self, _name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(async move {
            let session = self.connection.confirmed_session().await?;
            let facts = match self.on_master(&session, &self.scripts().on_master, "INFO").await {
                Ok(facts) => Facts(facts),
                Err(error) if error.is_transient() => return Err(error),
                Err(error) if error.kind() == ErrorKind::Denied => {
                    let why =
                        "cannot read `INFO` to check whether the server can lose job records; grant `+info`";
                    return Ok(Some(why.into()));
                }
                // Redis Cloud and Azure Managed Redis answer `INFO` only outside a script.
                Err(_) => Facts::from(session.send_to_any_master(&cmd("INFO")).await)
                    .unwrap_or(Facts(String::new())),
            };
            let server = Server::without_node(facts);
            let waiting = server.waiting(self.config(), &session, self.connection.shared.as_node).await;
            Ok(warning(&server.facts, self.config(), waiting))
        })
    }
}

impl Inner {
    /// The field of a job: the prefix, a line feed and the name. This is unambiguous, because a name cannot contain
    /// control characters.
    fn job_field(&self, name: &str) -> String {
        format!("{}\n{name}", self.config().prefix)
    }

    /// Runs a read-only script on the master that stores the job records. Even a single command is wrapped in a script, because
    /// the script checks that the server is a master, and a cluster routes the script by its key.
    async fn on_master<T: FromRedisValue>(
        &self,
        session: &Session,
        script: &Script,
        arguments: impl ToRedisArgs,
    ) -> Result<T> {
        let mut request = cmd("EVALSHA");
        request.arg(&script.sha).arg(1).arg(JOBS.key).arg(arguments);
        let answer = session.run(script, &request).await;
        answer
            .and_then(|answer| Ok(redis::from_redis_value(answer)?))
            .map_err(|cause| self.hash_failed(OPERATION, JOBS, cause))
    }

    /// The names of all jobs under `prefix`, each with an empty text.
    async fn all_names(
        &self,
        session: &Session,
        prefix: &str,
        handle: &ListingHandle,
    ) -> Result<Vec<(Name, String)>> {
        let (start, pattern) =
            (self.job_field(""), [wire::escaped(&self.job_field(prefix)), b"*".into()].concat());
        let (mut names, mut cursor, mut first, mut reads) =
            (BTreeSet::new(), b"0".to_vec(), Vec::<u8>::new(), 1);
        loop {
            let _permits = self.inspections.acquire_many(INSPECT_PERMITS.into()).await;
            let arguments = (&cursor, &pattern, SCAN_COUNT, &first);
            let (is_reordered, next, fields): (bool, Vec<u8>, Vec<Vec<u8>>);
            (first, is_reordered, next, fields) =
                self.on_master(session, &self.scripts().scan_fields, arguments).await?;
            let name = |field: &Vec<u8>| Name::new(str::from_utf8(field).ok()?.strip_prefix(&start)?).ok();
            names.extend(fields.iter().filter_map(name));
            // A cursor is valid only in the process that has issued it, so the scan restarts after a failover or a slot's move.
            if is_reordered && cursor != b"0" {
                if reads < READS_MAX {
                    (cursor, reads) = (b"0".to_vec(), reads + 1);
                    continue;
                }
                self.note_moving_keys(handle);
            }
            if next == b"0" {
                return Ok(names.into_iter().map(|name| (name, String::new())).collect());
            }
            cursor = next;
        }
    }

    async fn list_jobs(&self, query: Query, handle: Option<&ListingHandle>) -> Result<Records> {
        let handle = &handle.cloned().unwrap_or_default();
        let session = &self.connection.confirmed_session().await?;
        let names =
            Records::kept_page(Some(handle), &query, self.all_names(session, &query.prefix, handle)).await?;
        let _permits = self.inspections.acquire_many(INSPECT_PERMITS.into()).await;
        let mut page = Records { records: Vec::new(), next: names.next, incomplete: self.incomplete(handle) };
        for names in names.records.chunks(READ_TOGETHER) {
            let fields: Vec<_> = names.iter().map(|(name, _)| self.job_field(name.as_str())).collect();
            let values: Vec<Option<Vec<u8>>> =
                self.on_master(session, &self.scripts().on_master, ("HMGET", JOBS.key, fields)).await?;
            page.records.extend(names.iter().zip(values).filter_map(|((name, _), value)| {
                Some((name.clone(), String::from_utf8_lossy(&value?).into_owned()))
            }));
        }
        Ok(page)
    }
}

/// A warning that lists the ways in which this server can lose a job record, each with its remedy. `None` if there are
/// none.
fn warning(facts: &Facts, config: &Config, waiting: Waiting) -> Option<String> {
    let (policy, replicas) = (facts.get("maxmemory_policy"), facts.replicas());
    let is_partial = config.wait_replicas.is_some_and(|count| (1..replicas).contains(&count));
    let remedy = waiting.err().or(is_partial.then(|| "remove `wait_replicas`".to_owned()));
    let risks = [
        match facts.get("aof_enabled") {
            "1" => None,
            "0" => Some("in a restart (set `appendonly yes`)".to_owned()),
            _ => Some("in a restart, unless it has `appendonly yes`, which it does not report".to_owned()),
        },
        (Eviction::of(facts) == Eviction::AllKeys).then(|| {
            format!("when its memory is full (replace `maxmemory-policy {policy}` by `noeviction`)")
        }),
        remedy
            .filter(|_| replicas > 0)
            .map(|remedy| format!("in a failover to an asynchronous replica ({remedy})")),
    ];
    let risks: Vec<_> = risks.into_iter().flatten().collect();
    (!risks.is_empty())
        .then(|| format!("a job can run again, because Redis can lose its record {}", risks.join(" or ")))
}

#[cfg(test)]
mod tests {
    use leasehold_core::url::EngineUrl;

    use super::*;

    #[test]
    fn each_way_to_lose_a_record_has_a_warning() {
        for (url, fields, expected) in [
            ("redis://h", "aof_enabled:1 maxmemory:9 maxmemory_policy:volatile-lru", None),
            ("redis://h", "aof_enabled:1 maxmemory:0 maxmemory_policy:allkeys-lru", None),
            ("redis://h", "aof_enabled:1 maxmemory:9 maxmemory_policy:allkeys-lfu", Some("allkeys-lfu")),
            ("redis://h", "", Some("does not report")),
            ("redis://h?wait_replicas=1", "aof_enabled:1 connected_slaves:1", None),
            ("redis://h?wait_replicas=1", "aof_enabled:1 connected_slaves:2", Some("remove `wait_replicas`")),
            ("redis+sentinel://h/m", "aof_enabled:1 connected_slaves:2", None),
            ("redis://h?wait_replicas=0", "aof_enabled:1 connected_slaves:0", None),
            (
                "redis+cluster://h?wait_replicas=0",
                "aof_enabled:0 connected_slaves:1",
                Some("yes`) or in a failover"),
            ),
        ] {
            let config = Config::from_url(EngineUrl::parse(url).unwrap()).unwrap();
            let waiting = if config.wait_replicas == Some(0) { Err("wait".to_owned()) } else { Ok(()) };
            let found = warning(&Facts(fields.replace(' ', "\r\n")), &config, waiting);
            assert_eq!(found.is_some(), expected.is_some(), "{url} {fields}: {found:?}");
            assert!(found.unwrap_or_default().contains(expected.unwrap_or_default()), "{url} {fields}");
        }
    }
}
