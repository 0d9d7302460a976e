//! The checks that run at connect: they decide the durability and the warnings in `EngineInfo`. `examine` repeats them.

use leasehold_core::engine::Durability;
use leasehold_core::examine::{Finding, Severity};

use crate::endpoint::Endpoint;
use crate::topology::Topology;

/// Checks the server for the table engine, and returns the durability that it gives. `listed` is the number of servers in the URL.
pub(crate) fn of_tables(server: &Topology, listed: usize) -> (Durability, Vec<Finding>) {
    let mut findings = replication(server, listed);
    findings.extend(several_primaries(server));
    let losses = losses(server);
    if !losses.is_empty() {
        findings.extend(losses);
        return (Durability::Volatile, findings);
    }
    findings.push(Finding::fine("persistence", "the server flushes each commit"));
    let is_replicated = listed > 1 || server.has_replicas == Some(true);
    (if is_replicated { Durability::AsyncReplicated } else { Durability::SingleNode }, findings)
}

/// What can put two holders on two servers.
pub(crate) fn replication(server: &Topology, listed: usize) -> Vec<Finding> {
    let mut findings = Vec::new();
    if listed > 1 || server.has_replicas == Some(true) {
        let evidence = if listed > 1 { "several servers are named" } else { "the server has replicas" };
        findings.push(Finding::new(
            "replication",
            Severity::Warning,
            format!("{evidence}; replication is asynchronous, so a failover can lose held locks"),
            "wait for the longest TTL before promoting a replica, and fence the storage",
        ));
    }
    let monitor = if server.is_mariadb() { "SLAVE MONITOR" } else { "REPLICATION CLIENT" };
    let unknown = [
        (server.is_replica.is_none(), "is a replica", monitor),
        (server.has_replicas.is_none() && listed == 1, "has replicas", "REPLICATION SLAVE"),
    ];
    let (questions, privileges): (Vec<_>, Vec<_>) =
        unknown.into_iter().filter(|(unknown, ..)| *unknown).map(|(_, what, grant)| (what, grant)).unzip();
    if !questions.is_empty() {
        findings.push(Finding::new(
            "replication",
            Severity::Unknown,
            format!("this user lacks the privilege to check whether the server {}", questions.join(" or ")),
            format!("grant {}", privileges.join(" and ")),
        ));
    }
    if findings.is_empty() {
        findings.push(Finding::fine("replication", "the server is a primary without asynchronous replicas"));
    }
    findings
}

fn several_primaries(server: &Topology) -> Option<Finding> {
    (server.is_multi_primary() || server.value("auto_increment_increment") != "1").then(|| {
        Finding::new(
            "replication",
            if server.is_multi_primary() { Severity::Unsafe } else { Severity::Warning },
            "the server is one of several primaries (a cluster, or `auto_increment_increment` is above 1): tokens are monotonic \
             only among clients of the same server",
            "name the same server in the URL of every client",
        )
    })
}

/// The settings with which a power failure loses commits. Crash recovery rolls back those that the binary log lacks.
fn losses(server: &Topology) -> Vec<Finding> {
    let settings = [
        (
            "innodb_flush_log_at_trx_commit",
            matches!(server.value("innodb_flush_log_at_trx_commit"), "1" | "3"),
            "1",
        ),
        ("innodb_flush_method", server.value("innodb_flush_method") != "nosync", "its default"),
        ("sync_binlog", !server.is_on("log_bin") || server.value("sync_binlog") == "1", "1"),
    ];
    let finding = |(name, _, wanted)| {
        let value = Some(server.value(name)).filter(|value| !value.is_empty()).unwrap_or("not readable");
        let message = format!(
            "the server does not flush each commit (`{name}` is {value}): a power failure can lose recently acquired locks"
        );
        Finding::new("persistence", Severity::Unsafe, message, format!("set it to {wanted}"))
    };
    settings.into_iter().filter(|(_, flushes, _)| !flushes).map(finding).collect()
}

/// The warnings about the URL, and about connections that have fallen back to plain text.
pub(crate) fn of_url(warnings: &[String], servers: &[Endpoint]) -> Vec<Finding> {
    let tls =
        servers.iter().filter_map(Endpoint::warning).map(|warning| Finding::from_warning("tls", &warning));
    warnings.iter().map(|warning| Finding::from_warning("url", warning)).chain(tls).collect()
}
