//! `leasehold engines`: the engines of this build, with their features and guarantees.

use leasehold::EngineInfo;
use leasehold_core::engine::{Purpose, word};

use crate::exit::{End, Failure};
use crate::output::{data, json, span, table};

/// List the engines with their URLs, features and guarantees
#[derive(Debug, clap::Args)]
pub(crate) struct EnginesArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

const USES: &str = "
USE FOR  efficiency: a second holder only wastes work; a failure of the server can allow one
         correctness: a second holder does damage; also check the token with a fence at the storage
REACH    what can share a lock: one process, the processes of one host, or hosts on a network
";

const FEATURES: &str = "
SHARED, PERMITS, AT-LEAST  whether `run --shared`, `--permits` and `--at-least` are supported
WAKE-UPS                   push: waiters are notified; poll: waiters recheck periodically
DETECTS CRASH              whether a crashed holder's lock is freed before its TTL expires
";

const GUARANTEES: &str = "
DURABILITY   volatile: in memory only; async-replicated: a failover can lose locks;
             quorum: on a majority of independent nodes; single-node: on one machine's disk;
             consensus: in a replicated log
CLOCK        what measures the TTL. server-wall: the server's wall clock, which can jump;
             server-boot: a monotonic clock; session: a server session; observed: each waiter
VALIDITY     proven: a holder's deadline always precedes the engine's, given bounded clock drift;
             estimated: a clock jump, a stalled leader or a session timeout can end a lease early
TOKENS RISE  the condition under which tokens keep rising after data loss or rollback.
             with-data: only while the data is intact; clock-ahead: the clock is past the last
             token; minority-lost: a majority keeps its data; consensus: the log is intact";

const SERVICE: &str = "
`leasehold` is the lock service. Its rows are placeholders: a service has the features and
guarantees of the engine behind it, which `leasehold --engine URL doctor` names.";

/// An engine, with the properties that are derived from its capabilities.
#[derive(serde::Serialize)]
struct Row<'a> {
    #[serde(flatten)]
    info: &'a EngineInfo,
    purpose: Purpose,
    url: &'static str,
}

/// Lists the engines, in three tables that each fit 100 columns.
pub(crate) fn engines(args: &EnginesArgs) -> Result<End, Failure> {
    let engines = leasehold::engines();
    let rows: Vec<_> = engines
        .iter()
        .zip(leasehold::url_forms())
        .map(|(info, url)| Row { info, purpose: info.purpose(), url })
        .collect();
    if args.json {
        json(&rows)?;
        return Ok(End::Code(0));
    }
    table(["ENGINE", "USE FOR", "REACH", "URL"], &[], rows.iter().map(uses))?;
    data(USES)?;
    let header = ["ENGINE", "MIN TTL", "SHARED", "PERMITS", "AT-LEAST", "WAKE-UPS", "DETECTS CRASH"];
    table(header, &[1], engines.iter().map(features))?;
    data(FEATURES)?;
    table(["ENGINE", "DURABILITY", "CLOCK", "VALIDITY", "TOKENS RISE"], &[], engines.iter().map(guarantees))?;
    data(GUARANTEES)?;
    if engines.iter().any(|info| info.is_service) {
        data(SERVICE)?;
    }
    Ok(End::Code(0))
}

fn uses(row: &Row<'_>) -> [String; 4] {
    [row.info.engine.into(), word(&row.purpose), word(&row.info.reach), row.url.into()]
}

fn features(info: &EngineInfo) -> [String; 7] {
    let yes = |so: bool| if so { "yes" } else { "no" }.to_owned();
    [
        info.engine.into(),
        span(info.ttl_min),
        yes(info.shared),
        yes(info.permits()),
        yes(info.at_least),
        word(&info.wakeups),
        yes(info.notices_death),
    ]
}

fn guarantees(info: &EngineInfo) -> [String; 5] {
    [
        info.engine.into(),
        word(&info.durability),
        word(&info.clock),
        word(&info.validity),
        word(&info.tokens_rise),
    ]
}
