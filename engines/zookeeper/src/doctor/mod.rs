//! The checks of `leasehold doctor`. This file asks each server of the URL for its state, and checks the user's
//! permissions.
//!
//! - `checks` turns the servers' replies into findings.
//! - `lock_space` looks for locks under another chroot.

pub(crate) mod checks;
mod lock_space;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

use futures_util::future::join_all;
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::failover::resolve;
use leasehold_core::{Error, Result};
use zookeeper_client::{Client, CreateMode, Error as Cause};

use crate::config::Address;
use crate::connection::leader::{self, Status};
use crate::connection::{connector, spawner};
use crate::doctor::checks::Report;
use crate::error::{self, Request};
use crate::queue::state::Inner;

const OPERATION: &str = "examine";
/// How many lock nodes are read to estimate how many are empty.
const SAMPLE_MAX: usize = 200;

impl Inner {
    pub(crate) async fn examine(&self) -> Result<Vec<Finding>> {
        let (config, env, session) = (&self.connector.config, &self.connector.env, self.any_session().await?);
        let client = &session.client;
        let in_session = async {
            let rights = self.check_rights(client).await?;
            Ok::<_, Error>((
                connector::read_voters(client).await,
                [
                    rights,
                    lock_space::check(client, &self.keys).await,
                    checks::empty_nodes(self.estimate_empty_nodes(client).await, self.keys.top()),
                ],
            ))
        };
        let answer = env.clock.in_time(env.now() + config.timeout, in_session).await;
        let (voters, of_tree) =
            answer.ok_or_else(|| error::unanswered(OPERATION, config, config.timeout))??;
        let mut findings = config.warnings.clone();
        findings.push(checks::size(voters));
        findings.extend(self.check_servers(voters).await);
        findings.extend(of_tree);
        let (shortest, longest) = (self.info.ttl_min, self.info.ttl_max);
        findings.push(Finding::fine(
            "limits",
            format!("the session timeouts allow TTLs from {shortest:?} to {longest:?}"),
        ));
        findings.push(Finding::fine("clock", "sessions and tokens do not depend on wall clocks"));
        findings.push(Finding::new(
            "persistence",
            Severity::Unknown,
            "ZooKeeper does not report `forceSync=no`, with which a power failure can lose locks and lower tokens",
            "check that no server has that setting",
        ));
        Ok(findings)
    }

    /// Checks that the user may create locks, without changing anything: the transaction creates a node, and then fails
    /// a version check on purpose.
    async fn check_rights(&self, client: &Client) -> Result<Finding> {
        const CHECK: &str = "rights";
        let (top, probe) = (self.keys.top(), self.keys.probe());
        let failed = |cause| error::request(Request { operation: OPERATION, path: top }, cause);
        let mut transaction = client.new_multi_writer();
        transaction
            .add_create(&probe, b"", &CreateMode::Persistent.with_acls(self.acls()))
            .map_err(failed)?;
        transaction.add_check_version(&probe, 1).map_err(failed)?;
        match transaction.commit().await.map_err(Cause::from) {
            Ok(_) | Err(Cause::BadVersion) => {
                Ok(Finding::fine(CHECK, format!("the user may create locks under `{top}`")))
            }
            Err(Cause::NoNode) => Ok(Finding::fine(
                CHECK,
                format!("`{top}` does not exist yet; the first lock creates it if its parent's ACL allows"),
            )),
            Err(cause) if error::is_rejection(&cause) => {
                let message =
                    format!("the user cannot create locks under `{top}` ({cause}), so new lock names fail");
                let remedy = "check the login in the engine URL, and grant it the create, read, write and delete permissions there";
                Ok(Finding::new(CHECK, Severity::Warning, message, remedy))
            }
            Err(cause) => Err(failed(cause)),
        }
    }

    /// Estimates the number of lock nodes without a claim, from a sample. A node that cannot be read does not count, because
    /// the other checks report missing permissions.
    async fn estimate_empty_nodes(&self, client: &Client) -> usize {
        let children = client.list_children(self.keys.top()).await.unwrap_or_default();
        let locks: Vec<_> = children.iter().filter_map(|child| self.keys.name(child)).collect();
        let step = locks.len().div_ceil(SAMPLE_MAX).max(1);
        let sample = locks.iter().step_by(step).map(|name| client.check_stat(&self.keys.path(name)));
        let stats = join_all(sample).await;
        step * stats.iter().filter(|stat| matches!(stat, Ok(Some(stat)) if stat.num_children == 0)).count()
    }

    async fn check_servers(&self, voters: Option<usize>) -> Vec<Finding> {
        let config = &self.connector.config;
        if config.tls.is_some() {
            let message = "the servers' roles, connections and files are not checked over TLS";
            return vec![Finding::new(
                "limits",
                Severity::Unknown,
                message,
                "check once through their plain-text ports",
            )];
        }
        let (mut findings, mut reports, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
        let answers = join_all(config.servers.iter().map(|server| self.reports(server))).await;
        for (server, answer) in config.servers.iter().zip(answers) {
            match answer {
                Ok(answers) => reports.extend(answers.into_iter().filter(|report| seen.insert(report.ip))),
                Err(cause) => findings.push(cannot_serve(&server.to_string(), &cause.to_string())),
            }
        }
        let has_aliases = self.remove_aliases(&mut reports).await;
        for report in &reports {
            match Status::read(&report.srvr) {
                Status::Serving => findings.extend(
                    [report.connections(), report.purging()].into_iter().chain(report.tick(self.tick)),
                ),
                Status::Leaderless => findings.push(cannot_serve(&report.address, "it has no leader")),
                Status::Unknown => findings.push(report.unreported("replication", "its role", "`srvr`")),
            }
        }
        let serving: Vec<&Report> = reports.iter().filter(|report| report.mode().is_some()).collect();
        findings.extend(checks::one_ensemble(&serving));
        if reports.iter().all(|report| Status::read(&report.srvr) != Status::Unknown) {
            let voting = serving.iter().filter(|report| report.mode() != Some("observer")).count();
            findings.extend(
                voters
                    .filter(|voters| *voters > 1)
                    .map(|voters| checks::tolerance(voting, voters, has_aliases)),
            );
        } else if reports.len() > 1 {
            let message = "cannot check whether all servers of the URL belong to one ensemble";
            findings.push(Finding::new(
                "lock-space",
                Severity::Unknown,
                message,
                "add `srvr` to their `4lw.commands.whitelist`",
            ));
        }
        findings
    }

    /// Removes duplicate reports from a server that answers at several addresses, as behind a load balancer. Returns
    /// whether any were removed.
    async fn remove_aliases(&self, reports: &mut Vec<Report>) -> bool {
        let count = reports.len();
        'reports: for report in std::mem::take(reports) {
            for known in reports.iter() {
                let is_alike = known.mode() == report.mode()
                    && (report.leads() || report.id().is_some() && report.id() == known.id());
                if is_alike && self.io_in_time(share_sessions(known.ip, report.ip)).await.is_ok() {
                    continue 'reports;
                }
            }
            reports.push(report);
        }
        reports.len() < count
    }

    /// Gets a report from each IP address of a host. Fails only if none of them answers.
    async fn reports(&self, server: &Address) -> io::Result<Vec<Report>> {
        let ips = self.io_in_time(resolve(&server.host, server.port)).await?;
        let answers = join_all(ips.into_iter().map(|ip| self.io_in_time(report(server, ip)))).await;
        let (served, failed): (Vec<_>, Vec<_>) = answers.into_iter().partition(io::Result::is_ok);
        // One server often has both an IPv4 and an IPv6 address. Keep one family, so that it is counted once.
        let family = served.iter().flatten().next().map(|report| report.ip.is_ipv4());
        let answers = if served.is_empty() { failed } else { served };
        answers
            .into_iter()
            .filter(|answer| !answer.as_ref().is_ok_and(|report| Some(report.ip.is_ipv4()) != family))
            .collect()
    }

    async fn io_in_time<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let env = &self.connector.env;
        let answer = env.clock.in_time(env.now() + self.connector.config.timeout, work).await;
        answer.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
    }
}

async fn report(server: &Address, ip: SocketAddr) -> io::Result<Report> {
    let srvr = leader::ask(&[ip], "srvr").await?;
    let conf = leader::ask(&[ip], "conf").await.unwrap_or_default();
    let cons = leader::ask(&[ip], "cons").await.unwrap_or_default();
    Ok(Report { address: server.to_string(), ip, srvr, conf, cons })
}

/// Succeeds if both addresses belong to one ensemble. ZooKeeper has no cluster id, so this opens a session at one
/// address and tries to resume it at the other.
async fn share_sessions(one: SocketAddr, other: SocketAddr) -> io::Result<()> {
    let connector = || Client::connector().with_fail_eagerly();
    let first =
        spawner::connect(connector().with_detached(), &one.to_string()).await.map_err(io::Error::other)?;
    spawner::connect(connector().with_session(first.into_session()), &other.to_string())
        .await
        .map(drop)
        .map_err(io::Error::other)
}

fn cannot_serve(address: &str, why: &str) -> Finding {
    let message = format!("the server {address} cannot serve ({why}), so clients cannot fail over to it");
    Finding::new("replication", Severity::Warning, message, "restore it, or remove it from the engine URL")
}
