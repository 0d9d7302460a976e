//! Checks how a server is set up: its role, and how it flushes, replicates and evicts.

pub(crate) mod acl;
pub(crate) mod checks;

use std::collections::BTreeMap;

use futures_util::future::join4;
use leasehold_core::engine::Durability;
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::{Error, ErrorKind, Result};
use redis::aio::ConnectionLike;
use redis::cluster_routing::{MultipleNodeRoutingInfo, RoutingInfo};
use redis::{Cmd, FromRedisValue, RedisResult, Value, cmd};

use crate::config::{Config, Target};
use crate::connection::cluster::ClusterConnection;
use crate::connection::dial::Connection;
use crate::connection::session::{Session, Wire};
use crate::connection::setup::checks::Flush;
use crate::error;
use crate::wire::info::{Facts, why};

/// The results of the checks that connecting runs.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) findings: Vec<Finding>,
    /// The text of the findings that connecting warns of.
    pub(crate) warnings: Vec<String>,
    pub(crate) durability: Durability,
    /// Whether the server notifies clients when another client's key goes.
    pub(crate) keyspace_events: bool,
    /// The server, or the masters of a cluster; none if `INFO` cannot be read.
    pub(crate) servers: Vec<Server>,
}

/// A server that has been checked.
#[derive(Debug)]
pub(crate) struct Server {
    /// Its name in a finding.
    pub(crate) who: String,
    /// Its host and port, in a cluster.
    pub(crate) node: Option<(String, u16)>,
    pub(crate) facts: Facts,
}

impl Server {
    pub(crate) async fn query<T: FromRedisValue>(&self, session: &Session, cmd: &Cmd) -> RedisResult<T> {
        Ok(redis::from_redis_value(session.send_to(cmd, self.node.as_ref()).await?)?)
    }
}

impl Found {
    fn new(durability: Durability) -> Self {
        Self {
            findings: Vec::new(),
            warnings: Vec::new(),
            durability,
            keyspace_events: false,
            servers: Vec::new(),
        }
    }

    /// For a server whose settings could not be read.
    pub(crate) fn unchecked(finding: Finding) -> Self {
        let mut found = Self::new(Durability::Volatile);
        found.add(finding, true);
        found
    }

    /// Unless it is fine, connecting `warns` of the finding or leaves it to `examine`.
    fn add(&mut self, finding: Finding, warns: bool) {
        if warns && finding.severity > Severity::Fine {
            self.warnings.push(finding.to_string());
        }
        self.findings.push(finding);
    }

    /// Checks eviction and persistence. Redis's own defaults get a warning only in a quorum, whose guarantees depend on the flush.
    fn add_storage(&mut self, Server { who, facts, .. }: &Server, flush: &Flush, as_node: bool) {
        self.add(checks::eviction(facts, who), true);
        self.add(flush.finding(who), as_node || !flush.is_default());
        self.durability = self.durability.min(flush.durability(facts));
    }

    /// The `run_id` of a server that is not in a cluster.
    pub(crate) fn run_id(&self) -> Option<String> {
        let server = self.servers.first().filter(|server| server.node.is_none())?;
        Some(server.facts.get("run_id").to_owned()).filter(|id| !id.is_empty())
    }
}

/// The request whose reply has the server's role. No ACL can deny it.
pub(crate) fn hello() -> Cmd {
    cmd("HELLO").arg(3).take()
}

/// Whether the reply to [`hello`] is a replica's.
pub(crate) fn is_replica(hello: &Value) -> bool {
    let is =
        |value: &Value, text: &str| redis::from_redis_value_ref(value).is_ok_and(|is: String| is == text);
    hello
        .as_map_iter()
        .is_some_and(|mut facts| facts.any(|(key, value)| is(key, "role") && is(value, "replica")))
}

/// Fails unless the server is a master that can serve now.
pub(crate) async fn check_master(config: &Config, connection: &mut Connection) -> Result<()> {
    let server = config.target.to_string();
    let failed = |error| error::request("connect", &server, error);
    let mut both = redis::Pipeline::with_capacity(2);
    both.add_command(hello()).cmd("PING");
    let answers = connection.req_packed_commands(&both, 0, 2).await.map_err(failed)?;
    if answers.first().is_some_and(is_replica) {
        let facts = Facts::from(connection.send_packed_command(cmd("INFO").arg("replication")).await);
        let replica = facts.map_or_else(|_| "a replica".to_owned(), |facts| facts.replica());
        return Err(match config.target {
            // A Sentinel may not have heard of a switch yet.
            Target::Sentinel { .. } => {
                let message = format!("the server that the Sentinels name is {replica}, not a master yet");
                Error::new(ErrorKind::Unavailable, "connect", message).with("server", server)
            }
            _ => {
                let message = format!(
                    "the server is {replica}; connect to the master, or to its Sentinels (`redis+sentinel://`)"
                );
                Error::new(ErrorKind::InvalidInput, "connect", message)
                    .with("server", server)
                    .with("refused as", "replica")
            }
        });
    }
    // Other errors, such as a missing right to `PING`, do not mean that locks fail.
    let mut errors = answers.into_iter().filter_map(|answer| answer.extract_error().err());
    match errors.find(|error| ["LOADING", "BUSY", "MASTERDOWN"].iter().any(|code| error::says(error, code))) {
        Some(error) => Err(failed(error)),
        None => Ok(()),
    }
}

/// Checks a server before it is used, maybe as a node of a quorum: what makes it useless is an error, what makes it doubtful a
/// warning.
pub(crate) async fn check(config: &Config, session: &Session, as_node: bool) -> Result<Found> {
    if let Wire::Cluster(connection) = &session.wire {
        return Ok(check_cluster(session, connection.clone()).await);
    }
    let (facts, settings, keyspace_events, kill) = join4(
        session.send(&cmd("INFO")),
        session.send(&Flush::settings()),
        keyspace_events(session),
        // No client has that id.
        session.send(cmd("CLIENT").arg("KILL").arg("ID").arg(i64::MAX)),
    )
    .await;
    let mut found = match Facts::from(facts) {
        Ok(facts) => {
            let flush = Flush::of(&facts, async { settings }).await;
            Found { keyspace_events, ..check_one(config, facts, &flush, as_node)? }
        }
        Err(why) => {
            let message = format!(
                "cannot read `INFO` ({why}): the server's set-up is not checked, and its demotion to a writable replica would go \
                 unnoticed"
            );
            Found::unchecked(Finding::new("rights", Severity::Unknown, message, "grant `+info`"))
        }
    };
    if kill.is_err_and(|error| error::says(&error, "NOPERM")) {
        let message = "this user may not run `CLIENT KILL`, so a request in flight on a lost connection can run late and \
                       block a lock until its TTL expires";
        found.add(Finding::new("rights", Severity::Warning, message, "grant `+client|kill`"), true);
    }
    Ok(found)
}

fn check_one(config: &Config, facts: Facts, flush: &Flush, as_node: bool) -> Result<Found> {
    if facts.get("cluster_enabled") == "1" {
        let message = "the server is a cluster node; use `redis+cluster://`";
        return Err(Error::new(ErrorKind::InvalidInput, "connect", message)
            .with("server", &config.target)
            .with("refused as", "cluster node"));
    }
    let server = Server { who: "the server".to_owned(), node: None, facts };
    let mut found = Found::new(Durability::AsyncReplicated);
    found.add_storage(&server, flush, as_node);
    // With Sentinels, the master has no replica for a moment after each failover.
    let warns = config.wait_replicas > 0 || !matches!(config.target, Target::Sentinel { .. });
    found.add(checks::replication(&server.facts, config, as_node), warns);
    found.servers.push(server);
    Ok(found)
}

/// Checks the masters of a cluster. It is as durable as the weakest.
async fn check_cluster(session: &Session, mut connection: ClusterConnection) -> Found {
    let masters = RoutingInfo::MultiNode((MultipleNodeRoutingInfo::AllMasters, None));
    let answers = connection.route_command(cmd("INFO"), masters).await.and_then(Value::extract_error);
    let answers: BTreeMap<String, String> = match answers.and_then(|all| Ok(redis::from_redis_value(all)?)) {
        Ok(answers) => answers,
        Err(error) => {
            let message =
                format!("cannot read `INFO` of every master ({}): their set-up is not checked", why(&error));
            return Found::unchecked(match error.code() {
                Some("NOPERM" | "ERR") => Finding::new("rights", Severity::Unknown, message, "grant `+info`"),
                _ => {
                    let remedy = "restore the masters that are down";
                    Finding::new("replication", Severity::Warning, message, remedy)
                }
            });
        }
    };
    let mut found = Found::new(Durability::AsyncReplicated);
    for (address, facts) in answers {
        let (host, port) = address.rsplit_once(':').unwrap_or_default();
        let node = Some((host.to_owned(), port.parse().unwrap_or(0)));
        let server = Server { who: format!("the node {address}"), node, facts: Facts(facts) };
        let flush = Flush::of(&server.facts, server.query(session, &Flush::settings())).await;
        found.add_storage(&server, &flush, false);
        found.add(checks::failover(&server.facts, &server.who), false);
        found.servers.push(server);
    }
    found
}

/// Whether the server tells when keys are deleted and when they expire.
async fn keyspace_events(session: &Session) -> bool {
    let answer = session.send(cmd("CONFIG").arg("GET").arg("notify-keyspace-events")).await;
    let flags = match answer {
        Ok(Value::Map(pairs)) => pairs.into_iter().next().map(|(_, flags)| flags),
        Ok(Value::Array(parts)) => parts.into_iter().nth(1),
        _ => None,
    };
    let Some(Value::BulkString(flags)) = flags else { return false };
    let has = |flag: u8| flags.contains(&flag);
    has(b'K') && (has(b'A') || (has(b'g') && has(b'x')))
}
