//! Checks that `distributed_locks`, which another program may have created, has the definition that all its
//! users rely on.

use leasehold_core::{Error, ErrorKind, Result};
use tokio_postgres::Client;

use crate::error;
use crate::schema::database::Database;
use crate::schema::sql::Row;

/// The minimum width of `owner_id`, which must hold `leasehold:` and a claim id.
const OWNER_CHARS: usize = 42;

/// Reads the columns. The collation of `lock_name` must be the default or `C`. Under another, its names could not be
/// compared with those in `leasehold_claim`, or two different names would share a row.
const COLUMNS: &str = "
    SELECT attname AS column, format_type(atttypid, atttypmod) AS type, attnotnull AND NOT atthasdef AS required,
           (SELECT collname FROM pg_collation WHERE oid = attcollation AND collname NOT IN ('default', 'C')) AS collation
      FROM pg_attribute WHERE attrelid = 'distributed_locks'::regclass AND attnum > 0 AND NOT attisdropped";

/// Reads the table's properties.
const TABLE: &str = "
    SELECT EXISTS (
        SELECT FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[0]
         WHERE i.indrelid = 'distributed_locks'::regclass AND i.indisunique AND i.indnkeyatts = 1 AND i.indpred IS NULL
           AND i.indimmediate AND i.indisvalid AND a.attname = 'lock_name') AS keyed,
           (SELECT relpersistence = 'p' FROM pg_class WHERE oid = 'distributed_locks'::regclass) AS logged,
           (SELECT collname = 'C' FROM pg_attribute JOIN pg_collation c ON c.oid = attcollation
             WHERE attrelid = 'distributed_locks'::regclass AND attname = 'lock_name') AS has_c_collation";

/// A column that says whether the database's default collation sorts by bytes. The locale provider `b` is PostgreSQL's built-in
/// one, which always sorts by code points. `datlocprovider` is read through JSON, because it exists only since PostgreSQL 15.
const DEFAULT_ORDER: &str = "
    (SELECT coalesce(to_jsonb(d) ->> 'datlocprovider', 'c') = 'b'
            OR coalesce(to_jsonb(d) ->> 'datlocprovider', 'c') = 'c' AND datcollate IN ('C', 'POSIX')
       FROM pg_catalog.pg_database d WHERE datname = current_database()) AS has_byte_order";

/// Finds changes to any of the tables that break locking: partitioning, row-level security, and publication without a
/// replica identity. Row-level security is accepted if it provably hides nothing.
const HAZARDS: &str = "
    SELECT relname AS table, relkind <> 'r' OR EXISTS (SELECT FROM pg_inherits WHERE inhparent = c.oid) AS split,
           row_security_active(c.oid) AND (
               SELECT bool_and(polpermissive) AND bool_or(pg_get_expr(polqual, polrelid) = 'true'
                          AND (polcmd = '*' OR polcmd = 'r' AND c.relname = 'leasehold_schema'))
                 FROM pg_policy
                WHERE polrelid = c.oid
                  AND EXISTS (SELECT FROM unnest(polroles) r WHERE CASE r WHEN 0 THEN true ELSE pg_has_role(r, 'USAGE') END)
           ) IS NOT TRUE AS filtered,
           CASE WHEN relname <> 'leasehold_schema' AND relreplident <> 'f' AND pg_get_replica_identity_index(c.oid) IS NULL
                THEN EXISTS (SELECT FROM pg_publication p, pg_get_publication_tables(p.pubname::text) t
                              WHERE (pubupdate OR pubdelete) AND t.relid = c.oid) END AS without_identity
      FROM pg_class c
     WHERE relname IN ('distributed_locks', 'leasehold_claim', 'leasehold_schema') AND pg_table_is_visible(c.oid)";

/// What the table's definition allows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The maximum number of characters in `lock_name`.
    pub(crate) name: usize,
    /// The maximum number of characters in `owner_id`.
    pub(crate) owner: usize,
    /// Whether `lock_name` sorts by bytes, so that its index can find the next page of a listing.
    pub(crate) is_byte_ordered: bool,
}

/// Checks the table's definition, and returns its columns' limits. It never alters the table.
///
/// A server with several tenants may hide `pg_database`. The default collation then counts as not sorting by bytes.
pub(crate) async fn check(db: &Database, client: &Client, may_read_databases: bool) -> Result<Limits> {
    let address = &db.address;
    let default_order = if may_read_databases { DEFAULT_ORDER } else { "false AS has_byte_order" };
    let rows = db.query(client, &format!("{COLUMNS}; {HAZARDS}; {TABLE}, {default_order}")).await;
    let mut rows = rows.map_err(|e| error::request("connect", address, e))?;
    let table = rows.pop().unwrap_or_default();
    if let Some((kind, message)) = rows.iter().find_map(hazard) {
        return Err(Error::new(kind, "connect", message).with("database", address));
    }
    let column = |row: &Row| Some((row.text("column")?.into(), row.text("type")?.into(), row.is("required")));
    let columns: Vec<(String, String, bool)> = rows.iter().filter_map(column).collect();
    let mut flaws = column_flaws(&columns);
    let name = rows.iter().find(|row| row.text("column") == Some("lock_name"));
    if let Some(collation) = name.and_then(|row| row.text("collation")) {
        flaws.push(format!("`lock_name` has the collation `{collation}` and not the default or `C`"));
    }
    if !table.is("keyed") {
        flaws.push("`lock_name` alone is not its primary key".to_owned());
    }
    if !table.is("logged") {
        flaws.push("it is not `LOGGED`, so a crash of the database empties it".to_owned());
    }
    if !flaws.is_empty() {
        let message = format!(
            "the table `distributed_locks` has an incompatible definition, and was not changed: {}; compare it with the \
             output of `leasehold schema postgres`, or use another database or schema",
            flaws.join("; ")
        );
        return Err(Error::new(ErrorKind::Corrupt, "connect", message).with("database", address));
    }
    let limit_of = |wanted: &str| {
        let column = columns.iter().find(|(name, ..)| name == wanted);
        column.and_then(|(_, kind, _)| limit(kind)).unwrap_or(usize::MAX)
    };
    Ok(Limits {
        name: limit_of("lock_name"),
        owner: limit_of("owner_id"),
        is_byte_ordered: table.is("has_c_collation") || table.is("has_byte_order"),
    })
}

/// Why a table of [`HAZARDS`] cannot be used, if it cannot.
fn hazard(row: &Row) -> Option<(ErrorKind, String)> {
    let table = row.text("table")?;
    if row.is("split") {
        let message = format!(
            "`{table}` is partitioned, has child tables or is not a table, so a release could delete another lock's row; \
             replace it with a plain table, or name another schema with `schema=`"
        );
        Some((ErrorKind::Corrupt, message))
    } else if row.is("filtered") {
        let message = format!(
            "row-level security may hide rows of `{table}` from this role, so a held lock could look free; disable it, or \
             give the role a policy `USING (true)` and no restrictive one"
        );
        Some((ErrorKind::Denied, message))
    } else if row.is("without_identity") {
        let message = format!(
            "the table `{table}` is published and has no replica identity, so locks could not be renewed or released; run \
             `ALTER TABLE {table} REPLICA IDENTITY FULL`"
        );
        Some((ErrorKind::Corrupt, message))
    } else {
        None
    }
}

/// The length limit of a `varchar(N)` type. `None` for any other type.
fn limit(kind: &str) -> Option<usize> {
    kind.strip_prefix("character varying(")?.strip_suffix(')')?.parse().ok()
}

fn column_flaws(columns: &[(String, String, bool)]) -> Vec<String> {
    let mut flaws = Vec::new();
    for (name, wants) in [
        ("lock_name", "text"),
        ("owner_id", "text"),
        ("expires_at", "timestamp with time zone"),
        ("created_at", "timestamp with time zone"),
    ] {
        let Some((_, kind, _)) = columns.iter().find(|(column, ..)| column == name) else {
            flaws.push(format!("there is no column `{name}` ({wants})"));
            continue;
        };
        let fits = match wants {
            "text" => kind == "text" || kind.starts_with("character varying"),
            wants => kind == wants,
        };
        if !fits {
            flaws.push(format!("`{name}` is {kind} and not {wants}"));
        } else if name == "owner_id" && limit(kind).is_some_and(|most| most < OWNER_CHARS) {
            flaws.push(format!("`owner_id` is {kind} and too short: an owner has {OWNER_CHARS} characters"));
        }
    }
    let known = |name: &str| ["lock_name", "owner_id", "expires_at", "created_at"].contains(&name);
    for (name, ..) in columns.iter().filter(|(name, _, required)| *required && !known(name)) {
        flaws.push(format!("`{name}` is NOT NULL and has no default"));
    }
    flaws
}
