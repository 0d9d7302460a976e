//! The checks of the server that run when an engine opens. They decide the durability and the warnings in `EngineInfo`, and
//! `examine` repeats them.

use futures_util::future::join4;
use leasehold_core::engine::Durability;
use leasehold_core::examine::{Finding, Severity};
use tokio_postgres::Client;

use crate::config::Endpoint;
use crate::connection::Context;
use crate::error::{self, PgResult};
use crate::schema::loss;
use crate::schema::sql::{Row, literal};

/// A check of the server: a query, and the function that turns its row into a finding.
pub(crate) struct Check {
    pub(crate) name: &'static str,
    pub(crate) sql: &'static str,
    pub(crate) judge: fn(&Row) -> Finding,
}

impl Check {
    pub(crate) async fn run(&self, context: &Context, client: &Client) -> PgResult<Finding> {
        match context.db.query_one(client, self.sql).await {
            Err(e) if error::is_denied(&e) => {
                let message =
                    format!("a check cannot run: {}", e.as_db_error().map_or("", |report| report.message()));
                Ok(Finding::new(self.name, Severity::Unknown, message, "grant this role access to it"))
            }
            row => Ok((self.judge)(&row?)),
        }
    }
}

/// The roles as which Supabase, Neon and PostgREST run requests from the web, as an SQL array.
/// `schema/end.sql` has the same list.
macro_rules! web_roles {
    () => {
        "ARRAY['anon', 'anonymous', 'authenticated', 'web_anon']"
    };
}

/// Reads the settings that affect durability. `synchronous_commit = off` counts as `on`, because leasehold overrides it.
/// Neon is durable although it runs with `fsync = off`, because its commits wait for the standby `walproposer`, which
/// flushes them on a quorum of storage nodes.
const SETTINGS: &str = concat!("
    SELECT current_setting('fsync') = 'on' AS fsync,
           (SELECT relpersistence <> 'p' FROM pg_class WHERE oid = to_regclass('leasehold_claim')) AS unlogged,
           current_setting('synchronous_standby_names') <> '' AND current_setting('synchronous_commit') <> 'local' AS waits,
           current_setting('synchronous_standby_names') AS standby_names,
           CASE WHEN current_setting('synchronous_standby_names') = 'walproposer' AND current_setting('synchronous_commit') <> 'local'
                THEN current_setting('neon.timeline_id', true) <> '' END AS neon,
           has_table_privilege('pg_subscription_rel', 'SELECT') AS sees_subscriptions,
           EXISTS (SELECT FROM unnest(", web_roles!(), ") name WHERE to_regrole(name) IS NOT NULL) AS has_web_roles");

/// Physical standbys: those that stream, and the slots of those that are disconnected. `state` and `sync_state` are null for a
/// role without `pg_read_all_stats`.
const STANDBYS: &str = "
    SELECT application_name AS name, sync_state FROM pg_stat_replication r
     WHERE state IS DISTINCT FROM 'backup' AND application_name NOT IN ('pg_basebackup', 'pg_receivewal')
       AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = r.pid AND slot_type = 'logical')
    UNION ALL
    SELECT slot_name::text, 'async' FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT active";

/// Neon's storage appears as this standby and this slot.
const NEON_STORAGE: [&str; 2] = ["walproposer", "wal_proposer_slot"];

/// Reports the lock tables that the roles of a web API may change. A table that has row-level security and no policy for
/// those roles is safe from them.
const WEB_ROLES: Check = Check {
    name: "rights",
    sql: concat!("
    SELECT string_agg(DISTINCT rolname::text, ', ') AS roles, string_agg(DISTINCT c.oid::regclass::text, ', ') AS tables
      FROM pg_roles r, pg_class c
     WHERE rolname = ANY (", web_roles!(), ") AND NOT rolcanlogin
       AND c.oid IN (to_regclass('distributed_locks'), to_regclass('leasehold_claim'), to_regclass('leasehold_schema'),
                     to_regclass('leasehold_fence'))
       AND has_schema_privilege(r.oid, relnamespace, 'USAGE') AND has_table_privilege(r.oid, c.oid, 'INSERT, UPDATE, DELETE')
       AND (NOT relrowsecurity OR rolbypassrls OR EXISTS (
               SELECT FROM pg_policy, unnest(polroles) grantee
                WHERE polrelid = c.oid AND polpermissive AND polcmd <> 'r'
                  AND CASE grantee WHEN 0 THEN true ELSE pg_has_role(r.oid, grantee, 'USAGE') END))"),
    judge: |row| match row.text("roles").zip(row.text("tables")) {
        None => Finding::fine("rights", "no role of a web API, such as Supabase's, may change the lock tables"),
        Some((roles, tables)) => Finding::new(
            "rights",
            Severity::Unsafe,
            format!("the roles of a web API ({roles}) may change {tables}, so its callers can free held locks or reset a fence"),
            format!("as the owner of the tables, run `REVOKE ALL ON {tables} FROM PUBLIC, {roles}`"),
        ),
    },
};

/// Checks the server for the table engine, and returns the durability that it gives.
pub(crate) async fn of_tables(
    context: &Context,
    client: &Client,
    pooled: bool,
) -> PgResult<(Durability, Vec<Finding>)> {
    let mut findings = of_url(context);
    findings.push(pooler(context, pooled));
    let split = "clients of different sets do not exclude each other";
    let (schemas, pause, server, replicas) = join4(
        other_schemas(context, client, "distributed_locks", split),
        loss::pause(&context.db, client),
        context.db.query_one(client, SETTINGS),
        context.db.query(client, STANDBYS),
    )
    .await;
    findings.push(schemas?);
    findings.extend(pause?);
    let (server, mut durability) = (server?, Durability::SingleNode);
    if server.is("has_web_roles") {
        findings.push(WEB_ROLES.run(context, client).await?);
    }
    if Endpoint::all(&context.config.server).len() > 1 && !server.is("waits") {
        durability = Durability::AsyncReplicated;
        findings.push(Finding::new(
            "replication",
            Severity::Warning,
            "the URL names several servers, but the primary does not wait for a standby, so a failover may lose locks that are held, \
             reservations and job records",
            "set `synchronous_standby_names`",
        ));
    } else {
        findings.push(standbys(&server, replicas)?);
    }
    if !server.is("sees_subscriptions") {
        let message = "cannot read `pg_subscription_rel`, so this database may be a logical replica";
        findings.push(Finding::new("replication", Severity::Unknown, message, "grant SELECT on it"));
    }
    let losses = losses(&server);
    if losses.is_empty() {
        let flush = if server.is("neon") { "commits wait for Neon's storage" } else { "`fsync` is on" };
        findings.push(Finding::fine("persistence", format!("{flush} and the lock tables are logged")));
    } else {
        durability = Durability::Volatile;
    }
    findings.extend(losses);
    Ok((durability, findings))
}

/// Checks the server for the advisory engine. There is no transaction pooler, because that engine has already refused one.
pub(crate) async fn of_advisory_locks(context: &Context, client: &Client) -> PgResult<Vec<Finding>> {
    let split = "advisory locks are shared between the sets, but only the server's clock orders their tokens";
    let mut findings = of_url(context);
    findings
        .extend([pooler(context, false), other_schemas(context, client, "leasehold_token", split).await?]);
    Ok(findings)
}

fn of_url(context: &Context) -> Vec<Finding> {
    let warnings = context.config.warnings.iter().cloned();
    warnings.chain(context.connector.finding()).collect()
}

fn pooler(context: &Context, pooled: bool) -> Finding {
    if !pooled {
        return Finding::fine("pooler", "no transaction pooler was detected");
    }
    if let Some(cause) = context.unknown_pooler.get() {
        let message = format!(
            "transaction pooling is assumed, so waiters poll: telling the kind of pooler needs a second connection, which \
             failed ({cause})"
        );
        return Finding::new("pooler", Severity::Warning, message, "let the pooler admit more clients");
    }
    let message =
        "transaction pooling detected: LISTEN is unavailable, so waiters poll and handoffs are slower";
    let remedy = "connect to the server directly, or use session pooling";
    Finding::new("pooler", Severity::Warning, message, remedy)
}

/// Reports each setting with which a crash can lose commits.
fn losses(server: &Row) -> Vec<Finding> {
    let settings = [
        (
            !server.is("fsync") && !server.is("neon"),
            "the server has `fsync = off`, so a crash of its machine may lose locks that are held",
            "set `fsync = on`",
        ),
        (
            server.is("unlogged"),
            "the table `leasehold_claim` is unlogged, so a crash or a failover loses locks that are held",
            "run `ALTER TABLE leasehold_claim SET LOGGED`",
        ),
    ];
    let found = settings.into_iter().filter(|(applies, ..)| *applies);
    found.map(|(_, message, remedy)| Finding::new("persistence", Severity::Unsafe, message, remedy)).collect()
}

/// Finds standbys that may lack an acknowledged commit, in the results of [`SETTINGS`] and [`STANDBYS`].
fn standbys(server: &Row, standbys: PgResult<Vec<Row>>) -> PgResult<Finding> {
    let unknown = |why: &str, remedy: &str| {
        let message = format!(
            "cannot read how the server replicates, so a failover may lose locks that are held: {why}"
        );
        Finding::new("replication", Severity::Unknown, message, remedy)
    };
    let mut standbys = match standbys {
        Err(e) if error::is_denied(&e) => {
            return Ok(unknown(
                e.as_db_error().map_or("", |report| report.message()),
                "grant this role access to it",
            ));
        }
        standbys => standbys?,
    };
    standbys.retain(|standby| {
        !(server.is("neon") && standby.text("name").is_some_and(|name| NEON_STORAGE.contains(&name)))
    });
    let (waits, names) = (server.is("waits"), server.text("standby_names").unwrap_or_default());
    let (required, named) = quorum(names);
    let lagging: Vec<String> = standbys
        .iter()
        .filter(|standby| !waits || standby.text("sync_state") == Some("async"))
        .map(|standby| format!("`{}`", standby.text("name").unwrap_or_default()))
        .collect();
    Ok(if !lagging.is_empty() {
        let message = format!(
            "the server has an asynchronous standby ({}), and a failover to it may lose locks that are held, reservations and job records",
            lagging.join(", ")
        );
        let remedy =
            "add it to `synchronous_standby_names` and keep `synchronous_commit = on`, or never promote it";
        Finding::new("replication", Severity::Warning, message, remedy)
    } else if waits && named.max(standbys.len()) > required {
        let message = format!(
            "a commit waits for a quorum of only {required} of the standbys (`synchronous_standby_names = '{names}'`), so a \
             failover to another one may lose locks that are held, reservations and job records"
        );
        let remedy = "promote only the most advanced of all standbys, or let commits wait for each of them";
        Finding::new("replication", Severity::Warning, message, remedy)
    } else if standbys.iter().any(|standby| standby.text("sync_state").is_none()) {
        unknown(
            "`pg_stat_replication` hides which standbys are synchronous",
            "grant this role `pg_read_all_stats`",
        )
    } else {
        Finding::fine("replication", "the server is a primary without an asynchronous standby")
    })
}

/// How many standbys a commit waits for, and how many are named, in `[FIRST | ANY] N (NAME, ...)` or `NAME, ...`.
fn quorum(names: &str) -> (usize, usize) {
    let unquoted: String = names.split('"').step_by(2).collect();
    let required =
        unquoted.split_once('(').and_then(|(head, _)| head.split_whitespace().last()?.parse().ok());
    (required.unwrap_or(1), unquoted.split(',').count())
}

/// Warns of other schemas that have a relation named `marker`, and so a separate set of locks. The check is skipped if the
/// configuration names a schema, except for `schema=leasehold`. A user may have copied that from the manual, so it is still
/// compared with `public`, where clients without the option usually have their tables.
async fn other_schemas(
    context: &Context,
    client: &Client,
    marker: &str,
    consequence: &str,
) -> PgResult<Finding> {
    if let Some(schema) = context.config.schema.as_ref().filter(|schema| *schema != "leasehold") {
        return Ok(Finding::fine(
            "lock-space",
            format!("the URL selects the lock tables in schema `{schema}`"),
        ));
    }
    let sets = format!(
        "SELECT string_agg(nspname, '`, `') FILTER (WHERE pg_table_is_visible(c.oid)) AS ours,
                string_agg(nspname, '`, `' ORDER BY nspname) FILTER (WHERE NOT pg_table_is_visible(c.oid)) AS others
           FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
          WHERE relname = {} AND relkind IN ('r', 'p', 'S') AND relpersistence <> 't'
            AND ({} OR nspname = 'leasehold' OR nspname = 'public' AND EXISTS (
                    SELECT FROM pg_class WHERE relname = 'leasehold_claim' AND relnamespace = n.oid))",
        literal(marker),
        context.config.schema.is_none()
    );
    let sets = context.db.query_one(client, &sets).await?;
    let found =
        format!("this client uses the lock tables in schema `{}`", sets.text("ours").unwrap_or_default());
    Ok(match sets.text("others") {
        None => Finding::fine("lock-space", format!("{found}, and the database has no others")),
        Some(others) => Finding::new(
            "lock-space",
            Severity::Warning,
            format!("{found}, but the database has another set in `{others}`: {consequence}"),
            "add the same `schema=NAME` to the URL of every client that shares these locks",
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_synchronous_standby_names_is_counted() {
        let forms = ["*", "a, b", "2 (a, b)", "FIRST 1 (a, b)", "any 2(a,b,c)", r#""3 (a,""b""#];
        assert_eq!(forms.map(quorum), [(1, 1), (1, 2), (2, 2), (1, 2), (2, 3), (1, 1)]);
    }
}
