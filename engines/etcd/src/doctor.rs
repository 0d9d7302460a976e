//! The checks of `leasehold doctor`: the state of each member of the URL, the compaction of history, the user's
//! permissions and other clients' prefixes.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use futures_util::future::{join_all, try_join_all};
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::failover::resolve;
use leasehold_core::{ErrorKind, Result};

use crate::connection::client::SharedConnection;
use crate::connection::transport::Endpoint;
use crate::connection::{checks, version};
use crate::schema::keys;
use crate::wire::messages::{
    Header, LeaseLeasesRequest, LeaseTimeToLiveRequest, MemberListRequest, RangeRequest, Request,
    StatusRequest, StatusResponse, revision,
};
use crate::{error, wire};

const OPERATION: &str = "examine";
/// A history that has never been compacted gets a warning if it has at least this many revisions. With fewer,
/// auto-compaction may not have run yet.
const HISTORY_MIN: u64 = 1000;
/// How many leases are searched for other clients' prefixes.
const LEASES_MAX: usize = 256;

/// The replies from one IP address of an endpoint.
struct Probe<'a> {
    address: &'a str,
    header: Header,
    status: Result<StatusResponse>,
}

impl SharedConnection {
    pub(crate) async fn examine(&self) -> Result<Vec<Finding>> {
        let voters = match self.call(OPERATION, MemberListRequest {}).await {
            Err(error) if error.is_transient() => return Err(error),
            list => list.map(|list| checks::voters(&list.members)),
        };
        let mut findings = self.config.warnings.clone();
        findings.push(checks::size(voters.as_ref().copied()));
        findings.extend(self.check_members(voters.ok().flatten()).await);
        findings.push(Finding::fine("clock", "leases and tokens do not depend on wall clocks"));
        findings.push(Finding::new(
            "persistence",
            Severity::Unknown,
            "etcd does not report `--unsafe-no-fsync`, with which a power failure can lose locks and lower tokens",
            "check that no member has that flag",
        ));
        for (check, what, finding) in [
            ("compaction", "the history", self.check_history().await),
            ("rights", "the user's permissions", self.check_rights().await),
            ("lock-space", "other clients' prefixes", self.check_prefixes().await),
        ] {
            findings.push(finding.unwrap_or_else(|error| checks::unknown(check, what, &error)));
        }
        Ok(findings)
    }

    async fn check_members(&self, voters: Option<usize>) -> Vec<Finding> {
        let (mut findings, mut probes) = (Vec::new(), Vec::new());
        let answers = join_all(self.endpoints.iter().map(|endpoint| self.probe_all(endpoint))).await;
        for (endpoint, answer) in self.endpoints.iter().zip(answers) {
            match answer {
                Ok(answers) => probes.extend(answers),
                Err(error) => {
                    let message = format!(
                        "the member {} cannot serve ({error}), so clients cannot fail over to it",
                        endpoint.address
                    );
                    let remedy = "restore it, or remove it from the engine URL";
                    findings.push(Finding::new("replication", Severity::Warning, message, remedy));
                }
            }
        }
        let (mut seen, addresses) = (BTreeSet::new(), probes.len());
        probes.retain(|probe| seen.insert((probe.header.cluster_id, probe.header.member_id)));
        findings.extend(
            voters
                .filter(|voters| *voters > 1)
                .map(|voters| checks::tolerance(probes.len(), voters, probes.len() < addresses)),
        );
        findings.extend(one_cluster(&probes));
        let mut versions = BTreeSet::new();
        for Probe { address, status, .. } in &probes {
            match status {
                Ok(status) => {
                    findings.push(checks::limits(address, status));
                    versions.insert(&status.version);
                }
                Err(error) => {
                    findings.push(checks::unknown(
                        "limits",
                        &format!("the alarms, size and version of the member {address}"),
                        error,
                    ));
                }
            }
        }
        findings.extend(versions.into_iter().map(|version| version::check(version)));
        findings
    }

    /// Probes each IP address of the endpoint. Fails only if none can serve.
    async fn probe_all<'a>(&self, endpoint: &'a Endpoint) -> Result<Vec<Probe<'a>>> {
        let (clock, timeout) = (&self.env.clock, self.config.timeout);
        let silent = || error::connect_timed_out(&endpoint.address, timeout);
        let (host, port) = endpoint.host();
        let resolved = clock.in_time(clock.now() + timeout, resolve(host, port)).await;
        let ips = resolved
            .ok_or_else(silent)?
            .map_err(|cause| error::connect_failed(&endpoint.address, None, &cause))?;
        let probes = ips.into_iter().map(|ip| clock.in_time(clock.now() + timeout, self.probe(endpoint, ip)));
        let answers =
            join_all(probes).await.into_iter().map(|answer| answer.unwrap_or_else(|| Err(silent())));
        let (served, failed): (Vec<_>, Vec<_>) = answers.partition(Result::is_ok);
        if served.is_empty() { failed } else { served }.into_iter().collect()
    }

    async fn probe<'a>(&self, endpoint: &'a Endpoint, ip: SocketAddr) -> Result<Probe<'a>> {
        let (member, header) = self.connect_to(endpoint, ip).await?;
        let status = member.send(StatusRequest {}).await;
        let status = status.map_err(|status| error::request(OPERATION, &endpoint.address, status));
        Ok(Probe { address: &endpoint.address, header: header.unwrap_or_default(), status })
    }

    /// Checks whether the history has ever been compacted. etcd does not report its auto-compaction setting, so this
    /// reads revision 1, which fails after the first compaction.
    async fn check_history(&self) -> Result<Finding> {
        const CHECK: &str = "compaction";
        let first = RangeRequest { revision: 1, ..wire::one(&self.keys.session(0)) };
        let revisions = match self.call(OPERATION, first).await {
            Ok(answer) => revision(answer.header),
            Err(error) if error::is_compacted(&error) => {
                return Ok(Finding::fine(CHECK, "the history has been compacted"));
            }
            Err(error) => return Err(error),
        };
        let message = format!(
            "the history of {revisions} revisions has never been compacted; without auto-compaction the database grows to its quota, \
             and then no client can lock"
        );
        let severity = if revisions < HISTORY_MIN { Severity::Unknown } else { Severity::Warning };
        Ok(Finding::new(CHECK, severity, message, "run the members with `--auto-compaction-retention=1h`"))
    }

    /// Tests write access without writing: etcd checks the permissions for both branches of a transaction, and this
    /// one's comparison is always false.
    async fn check_rights(&self) -> Result<Finding> {
        let (prefix, mut probe) = (&self.config.prefix, wire::touch(&self.keys.session(0), 1));
        probe.success.push(wire::op(Request::Range(wire::first(self.keys.names("")))));
        match self.call(OPERATION, probe).await {
            Ok(_) => Ok(Finding::fine("rights", format!("the user may read and write under `{prefix}`"))),
            Err(error) if error.kind() == ErrorKind::Denied => {
                let message = format!(
                    "the user may not read and write all keys under `{prefix}`, so locking or listing fails"
                );
                let remedy =
                    format!("run `etcdctl role grant-permission ROLE --prefix=true readwrite '{prefix}'`");
                Ok(Finding::new("rights", Severity::Warning, message, remedy))
            }
            Err(error) => Err(error),
        }
    }

    /// Looks for clients with another prefix. Each client's lease has a session key that begins with its prefix, so
    /// listing the keys of leases avoids a scan of all keys.
    async fn check_prefixes(&self) -> Result<Finding> {
        const CHECK: &str = "lock-space";
        let (own, leases) = (&self.config.prefix, self.call(OPERATION, LeaseLeasesRequest {}).await?.leases);
        let sample = &leases[..leases.len().min(LEASES_MAX)];
        for chunk in sample.chunks(16) {
            let requests = chunk
                .iter()
                .map(|lease| self.call(OPERATION, LeaseTimeToLiveRequest { id: lease.id, keys: true }));
            let keys = try_join_all(requests).await?.into_iter().flat_map(|answer| answer.keys);
            let mut prefixes =
                keys.filter_map(|key| Some(keys::prefix_of_session(str::from_utf8(&key).ok()?)?.to_owned()));
            if let Some(other) = prefixes.find(|prefix| prefix != own) {
                let message = format!(
                    "other clients lock under the prefix `{}` instead of `{own}`, and do not exclude these",
                    other.escape_debug()
                );
                let remedy = "if they protect the same resources, give all clients the same `prefix`";
                return Ok(Finding::new(CHECK, Severity::Warning, message, remedy));
            }
        }
        Ok(Finding::fine(
            CHECK,
            format!(
                "no client locks under another prefix ({} of {} leases checked)",
                sample.len(),
                leases.len()
            ),
        ))
    }
}

fn one_cluster(probes: &[Probe<'_>]) -> Option<Finding> {
    if let Some(silent) = probes.iter().find(|probe| probe.header.cluster_id == 0) {
        let message =
            format!("{} does not report its cluster's id, so it may belong to another", silent.address);
        let remedy = "check that all addresses lead to one cluster";
        return Some(Finding::new("lock-space", Severity::Unknown, message, remedy));
    }
    let (first, others) = probes.split_first()?;
    let Some(other) = others.iter().find(|other| other.header.cluster_id != first.header.cluster_id) else {
        return Some(Finding::fine("lock-space", "all members that answer belong to one cluster"));
    };
    let message = format!(
        "{} and {} belong to different clusters, so two clients can hold the same lock",
        first.address, other.address
    );
    Some(Finding::new("lock-space", Severity::Unsafe, message, "name only the members of one cluster"))
}
