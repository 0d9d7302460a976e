//! The queries that ask a server whether a transaction has written, where its statements do not show that.

use serde::Serialize;

/// Queries for the application's own connection. None of them changes its transaction.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct WriteQueries {
    /// Yields one boolean: whether the other queries may be sent, and see every write. Ask it once for each database.
    pub can_tell: Option<&'static str>,
    /// Yields one boolean, which is false only if the transaction has written nothing. A row lock also makes it true.
    pub has_written: Option<&'static str>,
    /// The sum of its last column changes if the transaction writes between two calls.
    pub count: &'static str,
}

/// Servers that only speak PostgreSQL's protocol may lack the functions. YugabyteDB, Citus and foreign tables write without a local
/// transaction id.
const POSTGRES: WriteQueries = WriteQueries {
    can_tell: Some(
        "SELECT EXISTS (SELECT 1 FROM pg_catalog.pg_proc WHERE proname = 'txid_current_if_assigned') \
         AND position('PostgreSQL' IN version()) = 1 AND position('-YB-' IN version()) = 0 \
         AND EXISTS (SELECT 1 FROM pg_catalog.pg_settings WHERE name = 'track_counts' AND setting = 'on') \
         AND NOT EXISTS (SELECT 1 FROM pg_catalog.pg_namespace WHERE nspname = 'citus') \
         AND NOT EXISTS (SELECT 1 FROM pg_catalog.pg_class WHERE relkind = 'f')",
    ),
    has_written: Some("SELECT txid_current_if_assigned() IS NOT NULL"),
    // The system catalogs count too, because DDL and TRUNCATE write there.
    count: "SELECT sum(pg_stat_get_xact_tuples_inserted(oid) + pg_stat_get_xact_tuples_updated(oid) \
            + pg_stat_get_xact_tuples_deleted(oid))::bigint FROM pg_catalog.pg_class WHERE relkind IN ('r', 'm')",
};

/// These counters include the statements of stored functions. Those of the handlers would also count a query's temporary tables.
const MYSQL: WriteQueries = WriteQueries {
    can_tell: None,
    has_written: None,
    count: "SHOW SESSION STATUS WHERE Variable_name IN ('Com_insert', 'Com_insert_select', 'Com_replace', \
            'Com_replace_select', 'Com_update', 'Com_update_multi', 'Com_delete', 'Com_delete_multi', 'Com_load')",
};

/// The queries of the dialect `postgres` or `mysql`.
pub fn write_queries(dialect: &str) -> Option<WriteQueries> {
    match dialect {
        "postgres" => Some(POSTGRES),
        "mysql" => Some(MYSQL),
        _ => None,
    }
}
