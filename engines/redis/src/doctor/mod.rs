//! `examine`, on which `leasehold doctor` is based. It repeats the checks that connecting runs, and adds those that
//! would slow connecting down.
//!
//! `lock_space` looks for locks under other prefixes and in other databases.

mod lock_space;

use futures_util::future::join_all;
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::{Error, ErrorKind, Result};
use redis::cmd;

use crate::config::{Address, Target};
use crate::connection::session::Session;
use crate::connection::setup::{self, Server, acl, checks};
use crate::connection::{cluster, sentinel};
use crate::error;
use crate::state::Inner;

/// The smallest number of Sentinels that still has a majority after one fails.
const SENTINELS_MIN: usize = 3;

impl Inner {
    pub(crate) async fn examine(&self) -> Result<Vec<Finding>> {
        let (config, session) = (self.config(), self.connection.current_session()?);
        let hello =
            session.send(&setup::hello()).await.map_err(|error| error::failed(config, "examine", error))?;
        // In a cluster this proves nothing, because `HELLO` may have been sent to any node, including a replica.
        if setup::is_replica(&hello) && !matches!(config.target, Target::Cluster(_)) {
            session.broken.notify_one();
            let message = "the server has become a replica; connect to the master";
            return Err(Error::new(ErrorKind::Unavailable, "examine", message).with("server", &config.target));
        }
        let report = setup::check(config, &session, self.connection.shared.as_node).await?;
        let mut findings = config.warnings.clone();
        findings.extend(report.findings);
        findings.push(self.rights(&session).await);
        for server in report.servers.iter().filter(|_| report.has_info) {
            findings.push(self.clock(&session, server).await);
            findings.extend(checks::disk(&server.facts, &server.label));
            findings.extend(checks::limits(&server.facts, &server.label));
            findings.extend(lock_space::check(config, &session, server).await);
        }
        match &config.target {
            Target::Sentinel { sentinels, master } => {
                findings.extend(self.sentinels(sentinels, master).await)
            }
            Target::Cluster(seeds) => findings.extend(self.seeds(seeds).await),
            Target::Server(_) | Target::Socket(_) => {}
        }
        Ok(findings)
    }

    async fn rights(&self, session: &Session) -> Finding {
        match acl::probe(session, &self.lock_key("")).await {
            Ok(missing) if missing.is_empty() => {
                Finding::fine("rights", "the user may run all commands that locks need")
            }
            Ok(missing) => {
                let message = "the user may not run all commands that locks need, so some requests will fail";
                Finding::new("rights", Severity::Warning, message, format!("grant `+{}`", missing.join(" +")))
            }
            Err(error) => checks::unknown(
                "rights",
                "the user's commands, which takes Redis 7",
                &error,
                "+eval ~leasehold:*",
            ),
        }
    }

    async fn clock(&self, session: &Session, server: &Server) -> Finding {
        let clock = &self.connection.shared.env.clock;
        let before = clock.wall_micros();
        match server.query::<(u64, u64)>(session, &cmd("TIME")).await {
            Ok((seconds, micros)) => {
                let time = seconds.saturating_mul(1_000_000).saturating_add(micros);
                let mut finding = Finding::clock(before, time, clock.wall_micros());
                if server.node.is_some() {
                    finding.message = format!("{}: {}", server.label, finding.message);
                }
                finding
            }
            Err(error) => {
                checks::unknown("clock", &format!("the clock of {}", server.label), &error, "+time")
            }
        }
    }

    /// Whether the Sentinels can fail over, and agree on the master.
    async fn sentinels(&self, sentinels: &[Address], name: &str) -> Vec<Finding> {
        let shared = &self.connection.shared;
        let answers = join_all(sentinels.iter().map(|address| sentinel::ask(shared, address, name))).await;
        let (mut findings, mut masters) = (Vec::new(), Vec::new());
        for (address, answer) in sentinels.iter().zip(answers) {
            match answer {
                Ok(master) => masters.push((address, master)),
                Err(error) => findings.push(unreachable(&format!("the Sentinel {address}"), &error)),
            }
        }
        let Some((first, master)) = masters.first() else { return findings };
        if let Some(report) = shared.reports.borrow().get(*first) {
            findings.push(sentinel_count(report.sentinels, report.usable));
        }
        findings.push(match masters.iter().find(|(_, other)| other.address != master.address) {
            None => Finding::fine("lock-space", format!("all Sentinels that answer name the master {}", master.address)),
            Some((second, other)) => {
                let message = format!(
                    "the Sentinel {first} names the master {}, but {second} names {}, so two clients can hold a lock on different servers",
                    master.address, other.address
                );
                // Different epochs suggest a failover in progress, which is temporary. Equal epochs suggest two
                // separate deployments.
                let severity = if master.epoch == other.epoch { Severity::Unsafe } else { Severity::Warning };
                Finding::new("lock-space", severity, message, "list only the Sentinels of one deployment; after a failover, check again")
            }
        });
        findings
    }

    /// Whether the seeds belong to one cluster.
    async fn seeds(&self, seeds: &[Address]) -> Vec<Finding> {
        let shared = &self.connection.shared;
        let answers =
            join_all(seeds.iter().map(|seed| cluster::node_ids((&shared.config, &shared.env), seed))).await;
        let (mut findings, mut clusters) = (Vec::new(), Vec::new());
        for (seed, answer) in seeds.iter().zip(answers) {
            match answer {
                Ok(ids) => clusters.push((seed, ids)),
                Err(error) => findings.push(unreachable(&format!("the seed {seed}"), &error)),
            }
        }
        let Some(((first, ids), others)) = clusters.split_first() else { return findings };
        findings.push(match others.iter().find(|(_, other)| other.is_disjoint(ids)) {
            None => Finding::fine("lock-space", "all seeds that answer belong to one cluster"),
            Some((second, _)) => {
                let message =
                    format!("the seeds {first} and {second} belong to different clusters, so two clients can hold the same lock");
                Finding::new("lock-space", Severity::Unsafe, message, "list only the nodes of one cluster")
            }
        });
        findings
    }
}

fn unreachable(label: &str, error: &Error) -> Finding {
    let message =
        format!("{label} cannot serve ({error}), so fewer further failures make the locks unavailable");
    Finding::new("replication", Severity::Warning, message, "restore it, or remove it from the engine URL")
}

/// Checks the number of Sentinels. `usable` is how many of the `known` ones are in contact with each other, or `None`
/// if the user may not ask.
fn sentinel_count(known: usize, usable: Option<usize>) -> Finding {
    const CHECK: &str = "replication";
    match usable {
        _ if known < SENTINELS_MIN => {
            let message =
                format!("the number of Sentinels is {known}, so no failover is possible while one is down");
            Finding::new(CHECK, Severity::Warning, message, "run three Sentinels on separate machines")
        }
        Some(usable) if usable < known => {
            let message =
                format!("only {usable} of {known} Sentinels are in contact, and a failover needs a majority");
            let remedy = "restore the others, or remove them with `SENTINEL RESET`";
            Finding::new(CHECK, Severity::Warning, message, remedy)
        }
        Some(_) => Finding::fine(CHECK, format!("all {known} Sentinels are in contact")),
        None => {
            let message = format!("cannot check whether the {known} Sentinels are in contact");
            Finding::new(CHECK, Severity::Unknown, message, "grant the Sentinels' user `+sentinel|ckquorum`")
        }
    }
}
