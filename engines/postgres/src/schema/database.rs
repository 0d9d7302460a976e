//! What an engine knows about its database: where the tables are, and the highest token. Setup queries run through it.
//!
//! Setup queries run before the session has leasehold's settings, or behind a pooler, where the session never has them. So each
//! of their transactions applies the settings itself.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};

use leasehold_core::sync::Unpoisoned;
use tokio_postgres::Client;

use crate::config::Config;
use crate::error::{self, PgResult};
use crate::schema::sql::{self, Row, identifier, literal};

/// The database of one engine. It holds no connection, so each query takes a client.
pub(crate) struct Database {
    /// The servers' addresses, for error messages.
    pub(super) address: String,
    /// [`Config::schema`].
    pub(super) schema: Option<String>,
    /// [`Config::search_path`].
    search_path: Option<String>,
    /// [`Config::names_schema`].
    pub(super) names_schema: bool,
    /// The request timeout, as a value for `statement_timeout`.
    pub(crate) timeout_millis: i32,
    /// Where the tables are. The engine's first connection sets it.
    pub(crate) location: OnceLock<Location>,
    highest_token: AtomicI64,
}

impl Database {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            address: config.address(),
            schema: config.schema.clone(),
            search_path: config.search_path.clone(),
            names_schema: config.names_schema(),
            timeout_millis: i32::try_from(config.timeout.as_millis()).unwrap_or(i32::MAX),
            location: OnceLock::new(),
            highest_token: AtomicI64::new(0),
        }
    }

    /// The highest token that the database has returned to this engine. If the sequence is below it, the sequence has been
    /// set back.
    pub(crate) fn highest_token(&self) -> i64 {
        self.highest_token.load(Ordering::Relaxed)
    }

    pub(crate) fn saw_token(&self, token: i64) {
        self.highest_token.fetch_max(token, Ordering::Relaxed);
    }

    /// A statement that sets the `search_path` to the engine's tables: for the transaction if `local`, and otherwise for the
    /// session. It returns no row.
    pub(crate) fn set_search_path(&self, local: bool) -> String {
        let found = self.location.get().map(|location| location.search_path.clone());
        let configured = || self.schema.as_deref().map(identifier).or_else(|| self.search_path.clone());
        found.or_else(configured).map_or_else(String::new, |path| {
            format!("SELECT WHERE set_config('search_path', {}, {local}) IS NULL;", literal(&path))
        })
    }

    /// Statements that pin, until the end of the transaction, the settings that setup depends on.
    pub(crate) fn local_settings(&self) -> String {
        format!(
            "SET LOCAL statement_timeout = {}; SET LOCAL lock_timeout = 0; SET LOCAL exit_on_error = off;
             SET LOCAL idle_in_transaction_session_timeout = 0; SET LOCAL quote_all_identifiers = off; SET LOCAL jit = off;
             SET LOCAL max_parallel_workers_per_gather = 0; SET LOCAL client_min_messages = warning; {}",
            self.timeout_millis,
            self.set_search_path(true)
        )
    }

    /// Runs statements in one transaction under [`local_settings`](Self::local_settings). The caller bounds the time.
    pub(crate) async fn query(&self, client: &Client, sql: &str) -> PgResult<Vec<Row>> {
        let sql = self.local_settings() + sql;
        error::retry_cancelled(|| sql::rows(client, &sql)).await
    }

    /// The last row of [`query`](Self::query).
    pub(crate) async fn query_one(&self, client: &Client, sql: &str) -> PgResult<Row> {
        Ok(self.query(client, sql).await?.pop().unwrap_or_default())
    }
}

/// Where an engine's first connection found the tables. The engine keeps using those tables, whatever `search_path` a later
/// or pooled session has.
pub(crate) struct Location {
    /// The quoted schema of everything named `leasehold_*`.
    pub(super) schema: String,
    /// The qualified name of `distributed_locks`, which another program may have put elsewhere.
    pub(crate) locks: String,
    pub(crate) search_path: String,
    /// The OIDs of the two lock tables, separated by a space, as the latest connection found them.
    pub(super) tables: Mutex<String>,
}

impl Location {
    pub(crate) fn qualified(&self, name: &str) -> String {
        format!("{}.{name}", self.schema)
    }

    pub(super) fn tables(&self) -> MutexGuard<'_, String> {
        self.tables.lock().unpoisoned()
    }

    /// A query whose column `moved` is true if the tables were moved to another schema, or if their schema was dropped and
    /// this client will not create it again.
    pub(super) fn moved(&self, creates_schema: bool) -> String {
        let (schema, tables) = (literal(&self.schema), literal(&self.tables()));
        format!(
            "SELECT to_regnamespace({schema}) IS NULL AND NOT {creates_schema} OR EXISTS (
                 SELECT FROM pg_class WHERE relname = 'leasehold_claim' AND oid::text = split_part({tables}, ' ', 2)
                                        AND relnamespace IS DISTINCT FROM to_regnamespace({schema})) AS moved"
        )
    }

    /// The token sequence, as an SQL expression.
    pub(crate) fn sequence(&self) -> String {
        format!("{}::regclass", literal(&self.qualified("leasehold_token")))
    }
}
