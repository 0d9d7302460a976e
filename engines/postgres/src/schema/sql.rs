//! Statements that set a connection up. They run before the session has leasehold's settings, or behind a pooler where it
//! never has them, so each transaction brings its own.

use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

use crate::connection::Context;
use crate::error;

/// Quotes text as a string constant that means the same under any `standard_conforming_strings` and `backslash_quote`.
pub(crate) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// Quotes a name as an identifier.
pub(crate) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A row in text form. A missing column reads as `NULL`.
#[derive(Default)]
pub(crate) struct Row(Option<SimpleQueryRow>);

impl Row {
    pub(crate) fn text(&self, column: &str) -> Option<&str> {
        self.0.as_ref()?.try_get(column).ok()?
    }

    pub(crate) fn is(&self, column: &str) -> bool {
        self.text(column) == Some("t")
    }

    pub(crate) fn number(&self, column: &str) -> i64 {
        self.text(column).and_then(|text| text.parse().ok()).unwrap_or(0)
    }
}

/// The rows of all statements in `sql`.
pub(crate) async fn rows(client: &Client, sql: &str) -> Result<Vec<Row>, tokio_postgres::Error> {
    let rows = client.simple_query(sql).await?.into_iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(Row(Some(row))),
        _ => None,
    });
    Ok(rows.collect())
}

impl Context {
    /// The request timeout as a value of `statement_timeout`.
    pub(crate) fn timeout_millis(&self) -> i32 {
        i32::try_from(self.config.timeout.as_millis()).unwrap_or(i32::MAX)
    }

    /// A statement that selects the engine's tables, for the transaction or for the session. It returns no row.
    pub(crate) fn set_search_path(&self, local: bool) -> String {
        let found = self.location.get().map(|location| location.search_path.clone());
        let configured =
            || self.config.schema.as_deref().map(identifier).or_else(|| self.config.search_path.clone());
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
            self.timeout_millis(),
            self.set_search_path(true)
        )
    }

    /// Runs statements in one transaction under [`local_settings`](Self::local_settings). The caller bounds the time.
    pub(crate) async fn query(&self, client: &Client, sql: &str) -> Result<Vec<Row>, tokio_postgres::Error> {
        let sql = self.local_settings() + sql;
        error::despite_timeout(|| rows(client, &sql)).await
    }

    /// The last row of [`query`](Self::query).
    pub(crate) async fn query_one(&self, client: &Client, sql: &str) -> Result<Row, tokio_postgres::Error> {
        Ok(self.query(client, sql).await?.pop().unwrap_or_default())
    }
}
