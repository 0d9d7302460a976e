//! Asks a server how it flushes and replicates, and refuses replicas.

use hashbrown::HashMap;
use leasehold_core::{Error, ErrorKind, Result};
use mysql_async::{Conn, Error as Cause, Row};

use crate::error;
use crate::schema::is_before;
use crate::wire::{get, hex, if_permitted, rows};

/// `SHOW` needs no privilege, returns text, and omits what this server does not have.
const SHOW: &str = "
    SHOW GLOBAL VARIABLES WHERE Variable_name IN (
        'version', 'read_only', 'auto_increment_increment', 'innodb_flush_log_at_trx_commit', 'innodb_flush_method', 'log_bin',
        'log_bin_basename', 'sync_binlog', 'wsrep_on', 'group_replication_group_name', 'group_replication_single_primary_mode',
        'gtid_mode', 'server_uuid');
    SHOW GLOBAL STATUS WHERE Variable_name IN (
        'Slaves_running', 'Slaves_connected', 'Slave_heartbeat_period', 'Com_reset', 'wsrep_cluster_size', 'wsrep_ready')";

/// What a server reports about itself.
pub(crate) struct Topology {
    /// Variables and status counters, by their names in lower case.
    values: HashMap<String, String>,
    /// `None` if the user may not ask, and nothing else settles it.
    pub(crate) is_replica: Option<bool>,
    /// `None` if the user may not ask.
    pub(crate) has_replicas: Option<bool>,
}

impl Topology {
    pub(crate) async fn read(conn: &mut Conn, address: &str) -> Result<Self> {
        let fail = |e| error::request("connect", address, e);
        let pair = |row: &Row| {
            Ok((get::<String>(row, 0)?.to_lowercase(), get::<Option<String>>(row, 1)?.unwrap_or_default()))
        };
        let shown = rows(conn, SHOW.to_owned()).await.map_err(fail)?;
        let values = shown.iter().map(pair).collect::<mysql_async::Result<_>>().map_err(fail)?;
        let mut server = Self { values, is_replica: None, has_replicas: None };
        server.is_replica = server.find_role(conn).await.map_err(fail)?;
        server.has_replicas = server.find_replicas(conn).await.map_err(fail)?;
        Ok(server)
    }

    /// Fails with `Unavailable` on a replica, whether or not it is read-only, and on a Galera node that is cut off.
    pub(crate) fn require_primary(&self, address: &str) -> Result<()> {
        let message = if self.is_replica == Some(true) {
            "the server is a replica, and locks taken on it would not exclude those on its primary; name the primary, or \
             finish promoting this server with `RESET REPLICA ALL`"
        } else if self.is_galera() && !self.is_on("wsrep_ready") {
            "this Galera node is not ready (`wsrep_ready` is OFF); name a node of the primary component"
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorKind::Unavailable, "connect", message).with("database", address))
    }

    /// Whether the server is known not to be the primary.
    pub(crate) fn is_standby(&self) -> bool {
        self.is_replica == Some(true) || self.is_read_only()
    }

    /// Whether the server may be a writable replica: its role is unknown, and nothing suggests that it was promoted.
    pub(crate) fn may_be_replica(&self) -> bool {
        self.is_replica.is_none() && !self.is_positive("com_reset") && !self.is_cluster_node()
    }

    /// Whether the server is a replica.
    async fn find_role(&self, conn: &mut Conn) -> mysql_async::Result<Option<bool>> {
        let (status, wait) = match (self.is_mariadb(), self.has_replica_syntax()) {
            (true, _) => ("SHOW ALL SLAVES STATUS", ""),
            (false, true) => ("SHOW REPLICA STATUS", "SOURCE_POS_WAIT"),
            (false, false) => ("SHOW SLAVE STATUS", "MASTER_POS_WAIT"),
        };
        if let Some(channels) = if_permitted(conn, status.to_owned()).await? {
            let of_group = |row: &Row| {
                let name = row.get_opt::<String, _>("Channel_Name").and_then(|name| name.ok());
                name.is_some_and(|name| name.starts_with("group_replication_"))
            };
            return Ok(Some(!channels.iter().all(of_group)));
        }
        if self.is_mariadb() {
            // `CHANGE MASTER` sets the heartbeat period. It outlasts `RESET REPLICA ALL` until the next restart.
            let configured = self.is_positive("slave_heartbeat_period");
            let replica = self.is_positive("slaves_running") || configured && !self.is_positive("com_reset");
            return Ok((replica || !configured).then_some(replica));
        }
        // The function needs no privilege. It is NULL unless replication runs from a binary log of the given name.
        let own = self.value("log_bin_basename").rsplit(['/', '\\']).next().unwrap_or_default();
        let waits = [own, "binlog", "mysql-bin", "mysql-bin-changelog"]
            .map(|log| format!("{wait}(_utf8mb4 x'{}', 4, 0.01)", hex(format!("{log}.000000"))));
        let sql = format!("SELECT COALESCE({}) IS NOT NULL, @@global.gtid_executed", waits.join(", "));
        match rows(conn, sql).await {
            Ok(found) => {
                let Some(row) = found.first() else { return Ok(None) };
                let (replicates, executed): (bool, String) = (get(row, 0)?, get(row, 1)?);
                // A server that has executed only its own transactions is no replica.
                let own = |set: &str| set.trim().starts_with(self.value("server_uuid"));
                let independent = self.value("gtid_mode") == "ON" && executed.split(',').all(own);
                Ok((replicates || independent).then_some(replicates))
            }
            // `ER_REPLICA_MULTIPLE_CHANNELS_CMD`
            Err(Cause::Server(said)) => Ok((said.code == 3079 && !self.is_in_group()).then_some(true)),
            Err(e) => Err(e),
        }
    }

    async fn find_replicas(&self, conn: &mut Conn) -> mysql_async::Result<Option<bool>> {
        if self.is_mariadb() || !self.is_on("log_bin") {
            return Ok(Some(self.is_positive("slaves_connected")));
        }
        let list = if self.has_replica_syntax() { "SHOW REPLICAS" } else { "SHOW SLAVE HOSTS" };
        Ok(if_permitted(conn, list.to_owned()).await?.map(|replicas| !replicas.is_empty()))
    }

    pub(crate) fn version(&self) -> &str {
        self.value("version")
    }

    pub(crate) fn is_mariadb(&self) -> bool {
        self.version().contains("MariaDB")
    }

    /// MariaDB 12 has more values than `ON` and `OFF`.
    pub(crate) fn is_read_only(&self) -> bool {
        self.is_on("read_only")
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

    /// Percona XtraDB Cluster has no global `wsrep_on`.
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

    /// A variable or counter; empty if the server has none of this name.
    pub(crate) fn value(&self, name: &str) -> &str {
        self.values.get(name).map_or("", String::as_str)
    }

    pub(crate) fn is_on(&self, name: &str) -> bool {
        !matches!(self.value(name), "" | "OFF" | "0")
    }

    fn is_positive(&self, name: &str) -> bool {
        self.value(name).parse::<f64>().is_ok_and(|number| number > 0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_of_read_only_in_mariadb_12_is_understood() {
        for (value, read_only) in
            [("OFF", false), ("ON", true), ("NO_LOCK", true), ("NO_LOCK_NO_ADMIN", true)]
        {
            let values = HashMap::from_iter([("read_only".to_owned(), value.to_owned())]);
            assert_eq!(Topology { values, is_replica: None, has_replicas: None }.is_read_only(), read_only);
        }
    }
}
