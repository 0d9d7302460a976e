//! Turns what the servers report about themselves into findings. These checks do no I/O.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use leasehold_core::examine::{Finding, Severity};

/// `doctor` warns if one host uses at least this percentage of `maxClientCnxns`.
const NEARLY_FULL: u64 = 80;
/// Snapshots and logs beyond this size suggest that nothing purges them.
const FILES_MAX: u64 = 10 << 30;
/// The default of `znode.container.maxPerMinute`: how many empty lock nodes a server removes in a minute.
const REMOVALS_PER_MINUTE: usize = 10_000;

/// One server's replies to four-letter commands. A command that is not allowed has a reply without fields.
pub(crate) struct Report {
    pub(crate) address: String,
    pub(crate) ip: SocketAddr,
    pub(crate) srvr: String,
    pub(crate) conf: String,
    pub(crate) cons: String,
}

fn field<'a>(reply: &'a str, start: &str) -> Option<&'a str> {
    reply.lines().find_map(|line| line.strip_prefix(start)).map(str::trim)
}

impl Report {
    /// `leader`, `follower`, `observer` or `standalone`.
    pub(crate) fn mode(&self) -> Option<&str> {
        field(&self.srvr, "Mode: ").filter(|mode| *mode != "read-only")
    }

    /// Whether the server is the leader of an ensemble, or standalone.
    pub(crate) fn leads(&self) -> bool {
        matches!(self.mode(), Some("leader" | "standalone"))
    }

    /// The server's id in the ensemble, if the server allows the `conf` command.
    pub(crate) fn id(&self) -> Option<u64> {
        self.number("serverId=")
    }

    /// The leader's epoch: the upper 32 bits of the server's latest zxid, which rise with each election.
    fn epoch(&self) -> Option<u64> {
        Some(u64::from_str_radix(field(&self.srvr, "Zxid: 0x")?, 16).ok()? >> 32)
    }

    fn number(&self, start: &str) -> Option<u64> {
        field(&self.conf, start)?.parse().ok()
    }

    /// The finding for a check that cannot run, because the server does not allow the four-letter `commands`.
    pub(crate) fn unreported(&self, check: &'static str, what: &str, commands: &str) -> Finding {
        let message = format!("the server {} does not report {what}", self.address);
        Finding::new(
            check,
            Severity::Unknown,
            message,
            format!("add {commands} to its `4lw.commands.whitelist`"),
        )
    }

    /// Compares the connections of the busiest host with `maxClientCnxns`.
    pub(crate) fn connections(&self) -> Finding {
        let mut by_host = BTreeMap::<&str, u64>::new();
        // A line begins with ` /HOST:PORT[`.
        let peers = self
            .cons
            .lines()
            .filter_map(|line| line.trim().strip_prefix('/')?.rsplit_once("](")?.0.rsplit_once(':'));
        peers.for_each(|(host, _)| *by_host.entry(host).or_default() += 1);
        let busiest = by_host.into_iter().max_by_key(|(_, count)| *count);
        let (Some(limit), Some((host, count))) = (self.number("maxClientCnxns="), busiest) else {
            return self.unreported("limits", "its connections and their limit", "`conf` and `cons`");
        };
        let mut found = format!(
            "the host {host} has {count} connections to the server {} (`maxClientCnxns={limit}`)",
            self.address
        );
        if limit > 0 {
            found += &format!(", which leaves room for {} more clients there", limit.saturating_sub(count));
        }
        if limit == 0 || count * 100 / limit < NEARLY_FULL {
            return Finding::fine("limits", found);
        }
        let message =
            format!("{found}; at the limit, its clients cannot connect, or reconnect to keep their locks");
        Finding::new("limits", Severity::Warning, message, "raise `maxClientCnxns`")
    }

    /// Reports a server whose `tickTime` exceeds the assumed `tick`. A holder's safety margin allows only one `tick`
    /// for a follower to report a heartbeat, so the margin would be too short.
    pub(crate) fn tick(&self, tick: Duration) -> Option<Finding> {
        let real = Duration::from_millis(self.number("tickTime=")?);
        (real > tick && self.mode() != Some("standalone")).then(|| {
            let message = format!(
                "the `tickTime` of the server {} is {real:?}, but this client assumes {tick:?}, so a session can end before its \
                 holder's deadline",
                self.address
            );
            Finding::new("limits", Severity::Unsafe, message, format!("set `tick={}ms` in the engine URL", real.as_millis()))
        })
    }

    /// Warns if old snapshots and logs do not seem to be purged. This is judged by their size, because ZooKeeper does
    /// not report `autopurge.purgeInterval`.
    pub(crate) fn purging(&self) -> Finding {
        let Some(bytes) = self.number("dataDirSize=").max(self.number("dataLogSize=")) else {
            return self.unreported("compaction", "the size of its snapshots and logs", "`conf`");
        };
        let found =
            format!("the larger data directory of the server {} takes {} MiB", self.address, bytes >> 20);
        if bytes < FILES_MAX {
            return Finding::fine("compaction", found);
        }
        let message = format!(
            "{found}; unless old snapshots and logs are purged, they fill the disk and stop the server"
        );
        Finding::new("compaction", Severity::Warning, message, "set `autopurge.purgeInterval=1`")
    }
}

/// The finding on the ensemble's size. `voters` is `None` if `/zookeeper/config` is not readable.
pub(crate) fn size(voters: Option<usize>) -> Finding {
    const CHECK: &str = "replication";
    match voters {
        Some(1) => {
            let message = "there is only one server, so locks are unavailable while it is down";
            Finding::new(CHECK, Severity::Warning, message, "run an ensemble of three")
        }
        Some(count) => Finding::fine(CHECK, format!("the ensemble has {count} voting servers")),
        None => {
            let message = "cannot read `/zookeeper/config`, so a single server is assumed";
            Finding::new(CHECK, Severity::Unknown, message, "grant the read permission on that node")
        }
    }
}

/// Names the limit on removing empty lock nodes, which no server reports. `empty` is the estimated number of them under `top`.
/// The server looks for them once a minute, so only more than two minutes' removals are reported. The severity is
/// `Unknown`, because the operator may have raised the limit.
pub(crate) fn empty_nodes(empty: usize, top: &str) -> Finding {
    let limit = "ZooKeeper removes at most `znode.container.maxPerMinute` empty lock nodes a minute, by default 10,000, \
                 which is about 165 new names a second";
    if empty <= 2 * REMOVALS_PER_MINUTE {
        return Finding::fine("limits", limit);
    }
    let message = format!("about {empty} nodes under `{top}` are empty, and may be piling up; {limit}");
    let remedy = "if the number keeps growing, reuse lock names, or start every server with `-Dznode.container.maxPerMinute=60000`";
    Finding::new("limits", Severity::Unknown, message, remedy)
}

/// Checks that locks stay available if one server fails, given that the URL reaches `serving` of the `voters`.
/// `has_aliases` is true if one server answered at several addresses.
pub(crate) fn tolerance(serving: usize, voters: usize, has_aliases: bool) -> Finding {
    let found = format!("the URL reaches {serving} of {voters} voting servers");
    if serving >= voters && voters > 2 {
        return Finding::fine("replication", format!("{found}, and they have a leader"));
    }
    if has_aliases && voters > 2 {
        let message =
            format!("{found}; one answers at several addresses, so a load balancer may hide the others");
        return Finding::new("replication", Severity::Unknown, message, "check that it reaches all of them");
    }
    let message = format!("{found}, so a single failure may make locks unavailable");
    let remedy = "run three or five servers, and name all of them in the URL unless a load balancer does";
    Finding::new("replication", Severity::Warning, message, remedy)
}

/// Checks that the servers belong to one ensemble: they share an epoch, at most one leads, and none is standalone.
/// `None` for fewer than two servers.
pub(crate) fn one_ensemble(serving: &[&Report]) -> Option<Finding> {
    let differ = |a: &Report, b: &Report| {
        let modes = [a.mode(), b.mode()];
        modes.contains(&Some("standalone")) || modes == [Some("leader"); 2] || a.epoch() != b.epoch()
    };
    let mut pairs =
        serving.iter().enumerate().flat_map(|(at, a)| serving[at + 1..].iter().map(move |b| (a, b)));
    let Some((a, b)) = pairs.find(|(a, b)| differ(a, b)) else {
        return (serving.len() > 1)
            .then(|| Finding::fine("lock-space", "the servers that answer agree on their leader's epoch"));
    };
    let message = format!(
        "{} and {} belong to different ensembles, so two clients can hold the same lock",
        a.address, b.address
    );
    let remedy = "name only the servers of one ensemble; during an election, check again";
    Some(Finding::new("lock-space", Severity::Unsafe, message, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(mode: &str, zxid: u64, conf: &str) -> Report {
        Report {
            srvr: format!("Zxid: {zxid:#x}\nMode: {mode}\n"),
            conf: conf.to_owned(),
            cons: String::new(),
            address: String::new(),
            ip: ([127, 0, 0, 1], 2181).into(),
        }
    }

    #[test]
    fn two_leaders_or_two_epochs_are_two_ensembles() {
        let leader = report("leader", 1 << 32, "");
        let beside = |mode, zxid| one_ensemble(&[&leader, &report(mode, zxid, "")]).unwrap().severity;
        assert_eq!(beside("follower", (1 << 32) + 7), Severity::Fine);
        assert_eq!([beside("leader", 1 << 32), beside("follower", 2 << 32)], [Severity::Unsafe; 2]);
    }

    #[test]
    fn many_empty_nodes_are_reported_without_a_warning() {
        assert_eq!(
            [20_000, 20_001].map(|empty| empty_nodes(empty, "/").severity),
            [Severity::Fine, Severity::Unknown]
        );
    }

    #[test]
    fn a_full_data_directory_gets_a_warning() {
        let conf = format!("dataDirSize=5\ndataLogSize={FILES_MAX}\n");
        assert_eq!(report("leader", 0, &conf).purging().severity, Severity::Warning);
    }
}
