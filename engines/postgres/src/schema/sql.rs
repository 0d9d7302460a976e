//! Quotes text for SQL, and reads the rows of queries in text form.

use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

use crate::error::PgResult;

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
pub(crate) async fn rows(client: &Client, sql: &str) -> PgResult<Vec<Row>> {
    let rows = client.simple_query(sql).await?.into_iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(Row(Some(row))),
        _ => None,
    });
    Ok(rows.collect())
}
