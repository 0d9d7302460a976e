//! Asks a server how it flushes and replicates, and refuses replicas and read-only servers.

use hashbrown::HashMap;
use leasehold_core::{Error, ErrorKind, Result};
use mysql_async::{Error as Cause, Row};

use crate::error;
use crate::schema::server_version::is_before;
use crate::session::Connection;
use crate::session::sql::{get, hex, if_permitted, read};

/// Reads the variables and counters with `SHOW`, because that needs no privilege, returns text, and omits the names that
/// this server does not have.
const SHOW: &str = "
    SHOW GLOBAL VARIABLES WHERE Variable_name IN (
        'version', 'read_only', 'super_read_only', 'innodb_read_only', 'transaction_read_only', 'tx_read_only',
        'rpl_semi_sync_master_enabled', 'rpl_semi_sync_source_enabled',
        'auto_increment_increment', 'innodb_flush_log_at_trx_commit', 'innodb_flush_method', 'log_bin',
        'log_bin_basename', 'sync_binlog', 'wsrep_on', 'group_replication_group_name', 'group_replication_single_primary_mode',
        'gtid_mode', 'server_uuid', 'server_id');
    SHOW GLOBAL STATUS WHERE Variable_name IN (
        'Slaves_running', 'Slaves_connected', 'Slave_heartbeat_period', 'Com_reset', 'wsrep_cluster_size', 'wsrep_ready',
        'Rpl_semi_sync_master_status', 'Rpl_semi_sync_source_status')";

/// The variables that mark a server as read-only. An Aurora reader has only `innodb_read_only`, and no replication channel.
const READ_ONLY: [&str; 5] =
    ["super_read_only", "read_only", "innodb_read_only", "transaction_read_only", "tx_read_only"];

/// What a server reports about itself.
pub(crate) struct Topology {
    /// Variables and status counters, by their names in lower case.
    values: HashMap<String, String>,
    /// Whether the server is a replica. `None` if the user lacks the privilege to ask, and no other evidence settles it.
    pub(crate) is_replica: Option<bool>,
    /// Whether the server has replicas. `None` if the user lacks the privilege to ask, or the server does not report it.
    pub(crate) has_replicas: Option<bool>,
}

impl Topology {
    pub(crate) async fn read(conn: &mut Connection, address: &str) -> Result<Self> {
        let fail = |e| error::request("connect", address, e);
        let pair = |row: &Row| {
            Ok((get::<String>(row, 0)?.to_lowercase(), get::<Option<String>>(row, 1)?.unwrap_or_default()))
        };
        let shown = read(conn, SHOW).await.map_err(fail)?;
        let values = shown.iter().map(pair).collect::<mysql_async::Result<_>>().map_err(fail)?;
        let mut server = Self { values, is_replica: None, has_replicas: None };
        server.is_replica = server.find_role(conn).await.map_err(fail)?;
        server.has_replicas = server.find_replicas(conn).await.map_err(fail)?;
        Ok(server)
    }

    /// Fails with `Unavailable` on a replica, on a read-only server, and on a Galera node that is cut off.
    pub(crate) fn require_primary(&self, address: &str) -> Result<()> {
        let unavailable =
            |message: &str| Error::new(ErrorKind::Unavailable, "connect", message).with("database", address);
        if self.is_replica == Some(true) {
            let message = "the server is a replica, and locks taken on it would not exclude those on its primary; name the \
                           primary, or finish promoting this server with `RESET REPLICA ALL`";
            return Err(unavailable(message).with_refused_role("replica"));
        }
        if let Some(variable) = self.read_only_variable() {
            let message = format!(
                "the server is read-only (`{variable}` is on), so it may be a replica; name the primary"
            );
            return Err(unavailable(&message).with_refused_role("read-only"));
        }
        if self.is_galera() && !self.is_on("wsrep_ready") {
            return Err(unavailable(
                "this Galera node is not ready (`wsrep_ready` is OFF); name a node of the primary component",
            ));
        }
        Ok(())
    }

    /// Whether the server is known not to be the primary.
    pub(crate) fn is_standby(&self) -> bool {
        self.is_replica == Some(true) || self.read_only_variable().is_some()
    }

    /// Whether the server may be a writable replica: its role is unknown, and nothing suggests that it was promoted.
    pub(crate) fn may_be_replica(&self) -> bool {
        self.is_replica.is_none() && !self.is_positive("com_reset") && !self.is_cluster_node()
    }

    /// Whether the server is a replica.
    async fn find_role(&self, conn: &mut Connection) -> mysql_async::Result<Option<bool>> {
        let (status, wait) = match (self.is_mariadb(), self.has_replica_syntax()) {
            (true, _) => ("SHOW ALL SLAVES STATUS", ""),
            (false, true) => ("SHOW REPLICA STATUS", "SOURCE_POS_WAIT"),
            (false, false) => ("SHOW SLAVE STATUS", "MASTER_POS_WAIT"),
        };
        if let Some(channels) = if_permitted(conn, status).await? {
            let of_group = |row: &Row| {
                let name = row.get_opt::<String, _>("Channel_Name").and_then(|name| name.ok());
                name.is_some_and(|name| name.starts_with("group_replication_"))
            };
            return Ok(Some(!channels.iter().all(of_group)));
        }
        if self.is_mariadb() {
            // Without the privilege, infer the role from status counters. `CHANGE MASTER` sets the heartbeat period, so a
            // period shows that replication was configured. It stays set after `RESET REPLICA ALL` until the next restart,
            // so it proves nothing once the server has run a `RESET`.
            let configured = self.is_positive("slave_heartbeat_period");
            let replica = self.is_positive("slaves_running") || configured && !self.is_positive("com_reset");
            let is_unconfigured = !configured && self.reported("slaves_running").is_some();
            return Ok((replica || is_unconfigured).then_some(replica));
        }
        // Without the privilege, call `SOURCE_POS_WAIT` or its older equivalent, which needs none. It returns NULL unless
        // the server is replicating from a binary log of the given name, so try the usual names.
        let own = self.value("log_bin_basename").rsplit(['/', '\\']).next().unwrap_or_default();
        let waits = [own, "binlog", "mysql-bin", "mysql-bin-changelog"]
            .map(|log| format!("{wait}(_utf8mb4 x'{}', 4, 0.01)", hex(format!("{log}.000000"))));
        let sql = format!("SELECT COALESCE({}) IS NOT NULL, @@global.gtid_executed", waits.join(", "));
        match read(conn, &sql).await {
            Ok(found) => {
                let Some(row) = found.first() else { return Ok(None) };
                let (replicates, executed): (bool, String) = (get(row, 0)?, get(row, 1)?);
                // A server that has executed only its own transactions is no replica.
                let own = |set: &str| set.trim().starts_with(self.value("server_uuid"));
                let independent = self.value("gtid_mode") == "ON" && executed.split(',').all(own);
                Ok((replicates || independent).then_some(replicates))
            }
            Err(e) if error::is_session_replaced(&e) => Err(e),
            // `ER_REPLICA_MULTIPLE_CHANNELS_CMD`
            Err(Cause::Server(err)) => Ok((err.code == 3079 && !self.is_in_group()).then_some(true)),
            Err(e) => Err(e),
        }
    }

    async fn find_replicas(&self, conn: &mut Connection) -> mysql_async::Result<Option<bool>> {
        if self.is_mariadb() {
            return Ok(self.reported("slaves_connected").map(|_| self.is_positive("slaves_connected")));
        }
        if self.reported("log_bin") == Some("OFF") {
            return Ok(Some(false));
        }
        let list = if self.has_replica_syntax() { "SHOW REPLICAS" } else { "SHOW SLAVE HOSTS" };
        Ok(if_permitted(conn, list).await?.map(|replicas| !replicas.is_empty()))
    }

    /// What tells this server from its replicas, and survives its restart. MariaDB has no `server_uuid`.
    pub(crate) fn identity(&self) -> String {
        format!("{} {}", self.value("server_id"), self.value("server_uuid"))
    }

    pub(crate) fn version(&self) -> &str {
        self.value("version")
    }

    pub(crate) fn is_mariadb(&self) -> bool {
        self.version().contains("MariaDB")
    }

    /// The variable that makes the server read-only, if there is one. Every value but `OFF` counts, because MariaDB 12 has
    /// more values than `ON` and `OFF`.
    fn read_only_variable(&self) -> Option<&'static str> {
        READ_ONLY.into_iter().find(|variable| self.is_on(variable))
    }

    pub(crate) fn is_semi_synchronous(&self) -> bool {
        self.is_on("rpl_semi_sync_master_enabled") || self.is_on("rpl_semi_sync_source_enabled")
    }

    /// Whether semi-synchronous replication has not timed out.
    pub(crate) fn waits_for_replica(&self) -> bool {
        self.is_on("rpl_semi_sync_master_status") || self.is_on("rpl_semi_sync_source_status")
    }

    /// Whether the server is a node of Galera or of group replication.
    pub(crate) fn is_cluster_node(&self) -> bool {
        self.is_galera() || self.is_in_group()
    }

    /// Whether other nodes of its cluster take writes too.
    pub(crate) fn is_multi_primary(&self) -> bool {
        self.is_galera() && self.value("wsrep_cluster_size") != "1"
            || self.is_in_group() && !self.is_on("group_replication_single_primary_mode")
    }

    /// Statements that make a session's reads wait for commits on other nodes.
    pub(crate) fn consistent_reads(&self) -> &'static str {
        match (self.is_galera(), self.is_multi_primary()) {
            (true, _) => "SET SESSION wsrep_sync_wait = 1;",
            (false, true) => "SET SESSION group_replication_consistency = 'BEFORE';",
            (false, false) => "",
        }
    }

    /// Whether the server is a Galera node. The cluster size is checked too, because Percona XtraDB Cluster has no global
    /// `wsrep_on`.
    pub(crate) fn is_galera(&self) -> bool {
        self.is_on("wsrep_on") || self.is_positive("wsrep_cluster_size")
    }

    fn is_in_group(&self) -> bool {
        !self.value("group_replication_group_name").is_empty()
    }

    /// Whether MySQL knows `REPLICA` and `SOURCE` in statements and functions.
    fn has_replica_syntax(&self) -> bool {
        !is_before(self.version(), (0, 0, 0), (8, 0, 26))
    }

    /// A variable or counter, if the server reports it.
    pub(crate) fn reported(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// A variable or counter, or the empty string if the server does not report it.
    fn value(&self, name: &str) -> &str {
        self.reported(name).unwrap_or_default()
    }

    pub(crate) fn is_on(&self, name: &str) -> bool {
        !matches!(self.value(name), "" | "OFF" | "0")
    }

    fn is_positive(&self, name: &str) -> bool {
        self.value(name).parse::<f64>().is_ok_and(|number| number > 0.0)
    }
}

#[cfg(test)]
impl Topology {
    /// A primary without replicas that reports only these values.
    pub(crate) fn reporting(values: &[(&str, &str)]) -> Self {
        let values = values.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        Self { values, is_replica: Some(false), has_replicas: Some(false) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_read_only_server_is_refused() {
        for variable in
            ["read_only", "super_read_only", "innodb_read_only", "transaction_read_only", "tx_read_only"]
        {
            let check = |value| Topology::reporting(&[(variable, value)]).require_primary("db");
            check("OFF").unwrap();
            for value in ["ON", "NO_LOCK", "NO_LOCK_NO_ADMIN"] {
                assert!(check(value).unwrap_err().to_string().contains(&format!("`{variable}`")));
            }
        }
    }
}
