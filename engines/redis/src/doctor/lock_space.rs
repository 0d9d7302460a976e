//! Looks for leasehold's keys under another prefix or in another database, in a bounded sample of the keys.

use futures_util::future::try_join_all;
use leasehold_core::examine::{Finding, Severity};
use redis::{RedisResult, cmd};

use crate::config::Config;
use crate::connection::session::Session;
use crate::connection::setup::{Server, checks};
use crate::state::INSPECT_PERMITS;

const CHECK: &str = "lock-space";
/// How many keys one `SCAN` visits.
const SAMPLE: u32 = 2000;
/// How many other databases are sampled.
const DATABASES_MAX: usize = 16;
/// Scans another database. A script is used because `SELECT` in a script does not change the connection's database.
const SCAN_OTHER: &str = "redis.call('SELECT', ARGV[1]) return redis.call('SCAN', 0, 'MATCH', 'leasehold:{???}*', 'COUNT', ARGV[2])";

/// The reply to `SCAN`: the next cursor, and keys.
type Sample = (u64, Vec<Vec<u8>>);

pub(crate) async fn check(config: &Config, session: &Session, server: &Server) -> Vec<Finding> {
    let label = &server.label;
    let prefixes = prefixes(config, session, server).await;
    let unknown = |error| {
        checks::unknown(
            CHECK,
            &format!("{label} for locks under other prefixes"),
            &error,
            "+scan +getrange %R~*",
        )
    };
    let mut findings = vec![prefixes.unwrap_or_else(unknown)];
    for db in server.facts.databases().filter(|db| *db != config.access.db).take(DATABASES_MAX) {
        let unknown = |error| {
            checks::unknown(CHECK, &format!("the database {db} for locks"), &error, "+eval +select +scan")
        };
        findings.push(database(session, server, db).await.unwrap_or_else(unknown));
    }
    findings
}

fn scope(cursor: u64) -> String {
    if cursor == 0 { String::new() } else { format!(" in a sample of {SAMPLE} keys") }
}

/// Looks for a lock outside the configured prefix. This finds only locks that are in use, because a free lock has no
/// key.
async fn prefixes(config: &Config, session: &Session, server: &Server) -> RedisResult<Finding> {
    let (label, prefix) = (&server.label, &config.prefix);
    let scan = |kind: &str| cmd("SCAN").arg(0).arg("COUNT").arg(SAMPLE).arg("TYPE").arg(kind).take();
    let is_other = |key: &&[u8]| !key.starts_with(prefix.as_bytes()) && !key.starts_with(b"leasehold:{");
    let (_, hashes): Sample = server.query(session, &scan("hash")).await?;
    let (cursor, strings): Sample = server.query(session, &scan("string")).await?;
    let mut queued =
        hashes.iter().filter_map(|key| key.strip_prefix(b"leasehold:{")?.get(3..)?.strip_prefix(b"}:"));
    let other = match queued.find(is_other) {
        Some(key) => Some(key),
        None => first_lock(session, strings.iter().map(Vec::as_slice).filter(is_other).collect()).await?,
    };
    let Some(key) = other else {
        return Ok(Finding::fine(
            CHECK,
            format!("{label} has no lock outside the prefix `{prefix}`{}", scope(cursor)),
        ));
    };
    let message = format!(
        "{label} has the lock `{}` outside the prefix `{prefix}`, and clients with different prefixes do not exclude each other",
        key.escape_ascii()
    );
    let remedy = "if they protect the same resources, give all clients the same `prefix`";
    Ok(Finding::new(CHECK, Severity::Warning, message, remedy))
}

/// Returns the first of these string keys that holds an uncontended claim.
async fn first_lock<'a>(session: &Session, keys: Vec<&'a [u8]>) -> RedisResult<Option<&'a [u8]>> {
    for chunk in keys.chunks(INSPECT_PERMITS.into()) {
        let locks = try_join_all(chunk.iter().map(|key| session.is_uncontended(key))).await?;
        if let Some(at) = locks.iter().position(|is_lock| *is_lock) {
            return Ok(Some(chunk[at]));
        }
    }
    Ok(None)
}

async fn database(session: &Session, server: &Server, db: i64) -> RedisResult<Finding> {
    let (cursor, keys): Sample =
        server.query(session, cmd("EVAL").arg(SCAN_OTHER).arg(0).arg(db).arg(SAMPLE)).await?;
    if keys.is_empty() {
        return Ok(Finding::fine(
            CHECK,
            format!("the database {db} has no keys of leasehold{}", scope(cursor)),
        ));
    }
    let message = format!(
        "the database {db} is or was used for locks too, and clients of different databases do not exclude each other"
    );
    let remedy = "if they protect the same resources, give all clients the same database";
    Ok(Finding::new(CHECK, Severity::Warning, message, remedy))
}
