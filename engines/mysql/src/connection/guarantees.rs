//! The checks that run when an engine is opened. They decide the durability and the warnings in `EngineInfo`. `examine`
//! repeats them.

use leasehold_core::engine::Durability;
use leasehold_core::examine::{Finding, Severity};

use crate::connection::endpoint::Endpoint;
use crate::connection::topology::Topology;

/// Checks the server for the table engine, and returns the durability that the server provides. `url_servers` is the number
/// of servers in the URL.
pub(crate) fn check_server(server: &Topology, url_servers: usize) -> (Durability, Vec<Finding>) {
    let mut findings = replication(server, url_servers);
    findings.extend(several_primaries(server));
    let losses = flush_findings(server);
    if !losses.is_empty() {
        findings.extend(losses);
        return (Durability::Volatile, findings);
    }
    findings.push(Finding::fine("persistence", "the server flushes each commit"));
    let is_replicated = url_servers > 1 || server.has_replicas == Some(true);
    (if is_replicated { Durability::AsyncReplicated } else { Durability::SingleNode }, findings)
}

/// Reports replication, because after a failover the new primary can grant a lock that is still held on the old one.
pub(crate) fn replication(server: &Topology, url_servers: usize) -> Vec<Finding> {
    let mut findings = Vec::new();
    let evidence = match server.has_replicas {
        _ if url_servers > 1 => Some("several servers are named"),
        Some(true) => Some("the server has replicas"),
        _ => server.is_semi_synchronous().then_some("the server expects a replica"),
    };
    if let Some(evidence) = evidence {
        let mode = match server.is_semi_synchronous() {
            true if !server.waits_for_replica() => "semi-synchronous replication has become asynchronous",
            true => {
                "semi-synchronous replication need not wait for every replica and becomes asynchronous after its timeout"
            }
            false => "replication is asynchronous",
        };
        findings.push(Finding::new(
            "replication",
            Severity::Warning,
            format!("{evidence}; {mode}, so a failover can lose held locks, reservations and job records"),
            "wait for the longest TTL before promoting a replica, and fence the storage",
        ));
    }
    let monitor = if server.is_mariadb() { "SLAVE MONITOR" } else { "REPLICATION CLIENT" };
    let unknown = [
        (server.is_replica.is_none(), "is a replica", monitor),
        (server.has_replicas.is_none() && url_servers == 1, "has replicas", "REPLICATION SLAVE"),
    ];
    let (questions, privileges): (Vec<_>, Vec<_>) =
        unknown.into_iter().filter(|(unknown, ..)| *unknown).map(|(_, what, grant)| (what, grant)).unzip();
    if !questions.is_empty() {
        findings.push(Finding::new(
            "replication",
            Severity::Unknown,
            format!("the server does not tell this user whether it {}", questions.join(" or ")),
            format!("grant {}", privileges.join(" and ")),
        ));
    }
    if findings.is_empty() {
        findings.push(Finding::fine("replication", "the server is a primary without asynchronous replicas"));
    }
    findings
}

fn several_primaries(server: &Topology) -> Option<Finding> {
    let increment = server.reported("auto_increment_increment");
    if increment.is_none() && !server.is_multi_primary() {
        return Some(unreported(
            "replication",
            "auto_increment_increment",
            "it may be one of several primaries",
        ));
    }
    (server.is_multi_primary() || increment != Some("1")).then(|| {
        Finding::new(
            "replication",
            if server.is_multi_primary() { Severity::Unsafe } else { Severity::Warning },
            "the server is one of several primaries (a cluster, or `auto_increment_increment` is above 1): tokens are monotonic \
             only among clients of the same server",
            "name the same server in the URL of every client",
        )
    })
}

/// Reports each setting with which a power failure can lose commits, and each such setting that the server does not reveal.
/// `sync_binlog` counts too, because crash recovery rolls back the commits that the binary log lacks.
fn flush_findings(server: &Topology) -> Vec<Finding> {
    let check = |name, flushes: fn(&str) -> bool, wanted| {
        let Some(value) = server.reported(name) else {
            return Some(unreported("persistence", name, "it is assumed not to flush each commit"));
        };
        let message = format!(
            "the server does not flush each commit (`{name}` is {value}): a power failure can lose recently acquired locks"
        );
        (!flushes(value))
            .then(|| Finding::new("persistence", Severity::Unsafe, message, format!("set it to {wanted}")))
    };
    let losses = [
        check("innodb_flush_log_at_trx_commit", |value| matches!(value, "1" | "3"), "1"),
        check("innodb_flush_method", |value| value != "nosync", "its default"),
        check("sync_binlog", |value| value == "1", "1").filter(|_| server.reported("log_bin") != Some("OFF")),
    ];
    losses.into_iter().flatten().collect()
}

fn unreported(check: &'static str, variable: &str, consequence: &str) -> Finding {
    let message = format!("the server does not report `{variable}`, so {consequence}");
    Finding::new(check, Severity::Unknown, message, "check that setting on the server, or with its provider")
}

/// The warnings about the URL, and about connections that have fallen back to plain text.
pub(crate) fn of_url(warnings: &[Finding], servers: &[Endpoint]) -> Vec<Finding> {
    let tls = servers.iter().filter_map(Endpoint::warning);
    warnings.iter().cloned().chain(tls).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreported_variable_is_rated_unknown() {
        let sound = [
            ("innodb_flush_log_at_trx_commit", "1"),
            ("innodb_flush_method", "O_DIRECT"),
            ("sync_binlog", "1"),
            ("auto_increment_increment", "1"),
        ];
        assert!(
            check_server(&Topology::reporting(&sound), 1).1.iter().all(|it| it.severity == Severity::Fine)
        );
        for (missing, _) in sound {
            let rest: Vec<_> = sound.into_iter().filter(|(name, _)| *name != missing).collect();
            let (durability, findings) = check_server(&Topology::reporting(&rest), 1);
            let worst = findings.iter().max_by_key(|finding| finding.severity).unwrap();
            assert!(worst.severity == Severity::Unknown && worst.message.contains(missing), "{findings:?}");
            assert_eq!(durability == Durability::Volatile, worst.check == "persistence");
        }
    }

    #[test]
    fn semi_synchronous_replication_causes_a_warning() {
        let mut server = Topology::reporting(&[("rpl_semi_sync_source_enabled", "ON")]);
        server.has_replicas = Some(true);
        assert!(replication(&server, 1)[0].warning().unwrap().contains("semi-synchronous"));
    }
}
