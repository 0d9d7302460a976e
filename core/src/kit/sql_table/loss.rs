//! The messages of the SQL engines about lock tables that have been dropped or have lost rows, or are at risk of being dropped.

use crate::examine::{Finding, Severity};

/// The start of every message about dropped lock tables.
pub const LOST: &str = "the lock tables were lost, so a lock may have a second holder, and without its job record a finished job may run again";

/// The warning during a pause, which does not record its cause. `end` says when it ends, and `remedy` how to protect the tables.
pub fn paused(end: &str, remedy: &str) -> Finding {
    let message = format!(
        "the lock tables were lost, or a failover lost some of their rows, so a lock may have a second holder, and without its job \
         record a finished job may run again. Locks are paused {end}"
    );
    Finding::new(
        "lock-space",
        Severity::Warning,
        message,
        format!("promote only a replica that has every commit, and {remedy}"),
    )
}

/// The tables in which migration tools keep their history.
const HISTORY_TABLES: &str = "alembic_version flyway_schema_history _prisma_migrations django_migrations databasechangelog \
    schema_migrations knex_migrations sequelizemeta __drizzle_migrations mikro_orm_migrations migrations __efmigrationshistory \
    doctrine_migration_versions goose_db_version atlas_schema_revisions _sqlx_migrations __diesel_schema_migrations seaql_migrations";

/// Checks whether a migration tool's history table is among `tables`, the other tables in the same schema or database as the
/// lock tables. `place` is the word for that container in the message, such as "schema".
pub fn check_neighbours<'a>(tables: impl Iterator<Item = &'a str>, place: &str, remedy: &str) -> Finding {
    let is_history = |table: &&str| HISTORY_TABLES.split(' ').any(|known| known.eq_ignore_ascii_case(table));
    let tables = tables.filter(is_history).collect::<Vec<_>>().join("`, `");
    if tables.is_empty() {
        return Finding::fine(
            "schema",
            format!("no known migration tool shares the {place} of the lock tables"),
        );
    }
    let message =
        format!("a migration tool (`{tables}`) shares the {place} of the lock tables, and may drop them");
    Finding::new("schema", Severity::Warning, message, remedy)
}
