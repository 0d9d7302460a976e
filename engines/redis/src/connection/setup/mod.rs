//! Checks how a server is set up: its role, and how it persists, replicates and evicts data. Both connecting and
//! `doctor` run these checks.
//!
//! This file sends the requests. `checks` turns their replies into findings, and `acl` finds what the user or the
//! server lacks.

pub(crate) mod acl;
pub(crate) mod checks;

use std::collections::BTreeMap;

use futures_util::future::{join, join_all, join5};
use leasehold_core::engine::Durability;
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::{Error, ErrorKind, Result};
use redis::aio::ConnectionLike;
use redis::cluster_routing::{MultipleNodeRoutingInfo, RoutingInfo};
use redis::{Cmd, FromRedisValue, RedisError, RedisResult, Value, cmd};

use crate::config::{Config, Target};
use crate::connection::dial::Connection;
use crate::connection::session::{Session, Transport};
use crate::connection::setup::checks::{Eviction, Flush, Waiting};
use crate::error;
use crate::wire::info::{Facts, why};

/// The results of the checks that connecting runs.
#[derive(Debug)]
pub(crate) struct SetupReport {
    pub(crate) findings: Vec<Finding>,
    /// The findings that become warnings in the engine's `EngineInfo`.
    pub(crate) warnings: Vec<Finding>,
    pub(crate) durability: Durability,
    /// Whether the server sends keyspace events when a key is deleted or expires.
    pub(crate) keyspace_events: bool,
    /// The server, or the masters of a cluster. It is empty without a connection.
    pub(crate) servers: Vec<Server>,
    /// Whether the servers have answered `INFO`.
    pub(crate) has_info: bool,
}

/// A server that has been checked.
#[derive(Debug)]
pub(crate) struct Server {
    /// How findings refer to this server.
    pub(crate) label: String,
    /// Its host and port, in a cluster.
    pub(crate) node: Option<(String, u16)>,
    pub(crate) facts: Facts,
}

impl Server {
    /// The session's server, or the masters of its cluster, with their replies to `INFO`.
    async fn with_info(session: &Session) -> RedisResult<Vec<Self>> {
        let Transport::Cluster(connection) = &session.transport else {
            let facts = Facts(redis::from_redis_value(session.send(&cmd("INFO")).await?)?);
            return Ok(vec![Self::without_node(facts)]);
        };
        let masters = RoutingInfo::MultiNode((MultipleNodeRoutingInfo::AllMasters, None));
        let answers = connection.clone().route_command(cmd("INFO"), masters).await?.extract_error()?;
        let answers: BTreeMap<String, String> = redis::from_redis_value(answers)?;
        let node = |(address, facts): (String, String)| {
            let (host, port) = address.rsplit_once(':').unwrap_or_default();
            let node = Some((host.to_owned(), port.parse().unwrap_or(0)));
            Self { label: format!("the node {address}"), node, facts: Facts(facts) }
        };
        Ok(answers.into_iter().map(node).collect())
    }

    pub(crate) fn without_node(facts: Facts) -> Self {
        Self { label: "the server".to_owned(), node: None, facts }
    }

    /// Reads the facts of the session's server, or of the masters of its cluster. Also returns the error of `INFO`, after
    /// which there is one server that has at most its eviction settings.
    pub(crate) async fn read_all(session: &Session) -> (Vec<Self>, Option<RedisError>) {
        let (mut servers, failure) = match Self::with_info(session).await {
            Ok(servers) => (servers, None),
            Err(error) => (vec![Self::without_node(Facts(String::new()))], Some(error)),
        };
        if failure.as_ref().is_some_and(|error| error.code().is_none()) {
            return (servers, failure);
        }
        // `CONFIG GET` may show what `INFO` leaves out.
        let is_unsettled = |facts: &Facts| match Eviction::of(facts) {
            Eviction::AllKeys => facts.number("maxmemory").is_none(),
            eviction => eviction == Eviction::Unknown,
        };
        for server in servers.iter_mut().filter(|server| is_unsettled(&server.facts)) {
            let settings = server.query(session, cmd("CONFIG").arg("GET").arg("maxmemory*")).await;
            let settings: BTreeMap<String, String> = settings.unwrap_or_default();
            for (name, value) in settings {
                server.facts.0 += &format!("\n{}:{value}", name.replace('-', "_"));
            }
        }
        (servers, failure)
    }

    /// Finds out whether grants wait for this master's replicas. It sends nothing if there are none.
    pub(crate) async fn waiting(&self, config: &Config, session: &Session, as_node: bool) -> Waiting {
        if as_node {
            return Err("give Redlock nodes no replicas".to_owned());
        }
        if config.wait_replicas == Some(0) {
            return Err("remove `wait_replicas=0`, or check tokens with a fence".to_owned());
        }
        if config.wait_replicas.is_some() || self.facts.replicas() == 0 {
            return Ok(());
        }
        let (wait, info) = join(
            self.query::<u32>(session, cmd("WAIT").arg(0).arg(1)),
            self.query::<String>(session, cmd("EVAL").arg("return redis.call('INFO', 'replication')").arg(0)),
        )
        .await;
        match (wait, info) {
            (Err(error), _) if error::is_withheld(&error) => {
                Err(format!("allow `WAIT` ({}), or check tokens with a fence", why(&error)))
            }
            (_, Ok(info)) if info.contains("repl_backlog_active:1") => Ok(()),
            _ => Err("set `wait_replicas`, because the server hides its replicas from scripts".to_owned()),
        }
    }

    pub(crate) async fn query<T: FromRedisValue>(&self, session: &Session, cmd: &Cmd) -> RedisResult<T> {
        Ok(redis::from_redis_value(session.send_to(cmd, self.node.as_ref()).await?)?)
    }
}

impl SetupReport {
    fn new(durability: Durability) -> Self {
        Self {
            findings: Vec::new(),
            warnings: Vec::new(),
            durability,
            keyspace_events: false,
            servers: Vec::new(),
            has_info: true,
        }
    }

    /// The report for a server whose settings could not be read.
    pub(crate) fn unchecked(finding: Finding) -> Self {
        let mut report = Self::new(Durability::Volatile);
        report.add(finding, true);
        Self { has_info: false, ..report }
    }

    /// Adds a finding. If `warns` is true and the finding is a problem, it also becomes a warning on connecting.
    /// Otherwise only `examine` shows it.
    fn add(&mut self, finding: Finding, warns: bool) {
        if warns && finding.severity > Severity::Fine {
            self.warnings.push(finding.clone());
        }
        self.findings.push(finding);
    }

    /// Checks eviction and persistence. Redis's default persistence settings cause a warning only for a node of a
    /// quorum, because the quorum's guarantees depend on its nodes flushing each write.
    fn add_storage(&mut self, Server { label, facts, .. }: &Server, flush: &Flush, as_node: bool) {
        self.add(checks::eviction(facts, label), true);
        self.add(flush.finding(label), as_node || !flush.is_default());
        self.durability = self.durability.min(flush.durability(facts));
    }

    /// Checks replication. With Sentinels or in a cluster, connecting warns only of what the URL has not chosen: that the server
    /// keeps grants from waiting, or has too few replicas for `wait_replicas`. A missing or lagging replica is usual there.
    fn add_replication(&mut self, config: &Config, Server { label, facts, .. }: &Server, waiting: &Waiting) {
        let finding = checks::replication(facts, label, config, waiting);
        let warns = match config.wait_replicas {
            Some(count) => config.target.is_plain() || count > facts.replicas(),
            None => waiting.is_err() || config.target.is_plain() && finding.severity == Severity::Unknown,
        };
        self.add(finding, warns);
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
            // This error is transient, because the Sentinel may not know of a failover yet.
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
                    .with_refused_role("replica")
            }
        });
    }
    // Other errors, such as a missing right to `PING`, do not mean that locks fail.
    let mut errors = answers.into_iter().filter_map(|answer| answer.extract_error().err());
    let not_ready = ["LOADING", "BUSY", "MASTERDOWN"];
    match errors
        .find(|error| error::is_throttled(error) || not_ready.iter().any(|code| error::has_code(error, code)))
    {
        Some(error) => Err(failed(error)),
        None => Ok(()),
    }
}

/// Refuses servers on which no lock is safe from eviction, unless the configuration accepts that. Only opening the engine
/// calls this, so that a change of the policy stops no running client.
pub(crate) fn refuse_eviction(config: &Config, servers: &[Server]) -> Result<()> {
    let evicts = |server: &&Server| Eviction::of(&server.facts) == Eviction::AllKeys;
    let Some(server) = servers.iter().find(evicts).filter(|_| !config.allow_eviction) else { return Ok(()) };
    let Finding { message, remedy, .. } = checks::eviction(&server.facts, &server.label);
    let remedy = remedy.unwrap_or_default();
    let message = format!("{message}; {remedy}, or accept the risk with `allow_eviction=true` in the URL");
    Err(Error::new(ErrorKind::InvalidInput, "connect", message)
        .with("server", &config.target)
        .with_refused_role("cache"))
}

/// Checks a server before it is used. `as_node` is whether it is a node of a quorum. A set-up in which locks cannot
/// work is an error, and a risky one is a warning.
pub(crate) async fn check(config: &Config, session: &Session, as_node: bool) -> Result<SetupReport> {
    if matches!(session.transport, Transport::Cluster(_)) {
        return Ok(check_cluster(config, session).await);
    }
    let ((servers, failure), settings, keyspace_events, kill, missing) = join5(
        Server::read_all(session),
        session.send(&Flush::settings()),
        keyspace_events(session),
        // Tests the right to `CLIENT KILL` without killing anything, because no client has this id.
        session.send(cmd("CLIENT").arg("KILL").arg("ID").arg(i64::MAX)),
        // A free lock is granted without `struct`, but cannot be renewed.
        acl::missing_features(session, &[]),
    )
    .await;
    let mut report = match failure {
        None => {
            let flush = Flush::of(&servers[0].facts, async { settings }).await;
            let waiting = servers[0].waiting(config, session, as_node).await;
            SetupReport { keyspace_events, ..check_one(config, &servers[0], &flush, &waiting, as_node)? }
        }
        Some(error) => {
            let message = format!(
                "cannot read `INFO` ({}): the server's set-up is not checked, and its demotion to a writable replica would go \
                 unnoticed",
                why(&error)
            );
            SetupReport::unchecked(Finding::new("rights", Severity::Unknown, message, "grant `+info`"))
        }
    };
    if kill.is_err_and(|error| error::has_code(&error, "NOPERM")) {
        let message = "this user may not run `CLIENT KILL`, so a request in flight on a lost connection can run late and \
                       block a lock until its TTL expires";
        report.add(Finding::new("rights", Severity::Warning, message, "grant `+client|kill`"), true);
    }
    if let Some(missing) = missing {
        report.add(Finding::new("version", Severity::Warning, missing, acl::ENABLE), true);
    }
    Ok(SetupReport { servers, ..report })
}

fn check_one(
    config: &Config,
    server: &Server,
    flush: &Flush,
    waiting: &Waiting,
    as_node: bool,
) -> Result<SetupReport> {
    if server.facts.get("cluster_enabled") == "1" {
        let message = "the server is a cluster node; use `redis+cluster://`";
        return Err(Error::new(ErrorKind::InvalidInput, "connect", message)
            .with("server", &config.target)
            .with_refused_role("cluster node"));
    }
    let mut report = SetupReport::new(Durability::AsyncReplicated);
    report.add_storage(server, flush, as_node);
    report.add_replication(config, server, waiting);
    Ok(report)
}

/// Checks each master of a cluster. The cluster's durability is that of its weakest master.
async fn check_cluster(config: &Config, session: &Session) -> SetupReport {
    let (servers, failure) = Server::read_all(session).await;
    if let Some(error) = failure {
        let message =
            format!("cannot read `INFO` of every master ({}): their set-up is not checked", why(&error));
        let finding = match error.code() {
            Some("NOPERM" | "ERR") => Finding::new("rights", Severity::Unknown, message, "grant `+info`"),
            _ => Finding::new("replication", Severity::Warning, message, "restore the masters that are down"),
        };
        return SetupReport { servers, ..SetupReport::unchecked(finding) };
    }
    let mut report = SetupReport::new(Durability::AsyncReplicated);
    let waiting = join_all(servers.iter().map(|server| server.waiting(config, session, false))).await;
    for (server, waiting) in servers.iter().zip(waiting) {
        let flush = Flush::of(&server.facts, server.query(session, &Flush::settings())).await;
        report.add_storage(server, &flush, false);
        report.add_replication(config, server, &waiting);
    }
    SetupReport { servers, ..report }
}

/// Whether the server sends keyspace events both when a key is deleted and when it expires.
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
