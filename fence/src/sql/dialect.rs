//! The fence's statements in each SQL dialect, and the validation of identifiers.

use std::fmt;
use std::str::FromStr;

use leasehold_core::{Mode, Result};

use crate::error::invalid;

/// An SQL dialect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum Dialect {
    /// PostgreSQL.
    Postgres,
    /// MySQL and MariaDB.
    MySql,
    /// SQLite.
    Sqlite,
}

impl Dialect {
    /// Every dialect.
    pub const ALL: [Self; 3] = [Self::Postgres, Self::MySql, Self::Sqlite];

    fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::MySql => "mysql",
            Self::Sqlite => "sqlite",
        }
    }
}

impl fmt::Display for Dialect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Dialect {
    type Err = leasehold_core::Error;

    fn from_str(text: &str) -> Result<Self> {
        Self::ALL.into_iter().find(|dialect| dialect.name() == text).ok_or_else(|| {
            invalid("dialect", format!("`{text}` is not a dialect; write postgres, mysql or sqlite"))
        })
    }
}

/// Validates a table or column name. Names are put into statements unquoted, so only plain identifiers are allowed.
pub(super) fn identifier(what: &str, text: &str, parts_max: usize) -> Result<()> {
    let plain = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    if text.split('.').count() <= parts_max && text.split('.').all(plain) {
        return Ok(());
    }
    let dot = if parts_max > 1 { ", optionally after a schema and a dot" } else { "" };
    Err(invalid(
        "identifier",
        format!("`{text}` cannot be a {what}; use ASCII letters, digits and underscores{dot}"),
    ))
}

/// Raises the mark, or changes no row if the token is stale. The parameters are the lock's name and the token.
pub(super) fn raise(table: &str, mode: Mode) -> String {
    let columns = format!("INSERT INTO {table} AS f (name, exclusive_token, shared_token) VALUES");
    match mode {
        Mode::Exclusive => format!(
            "{columns} ($1, $2, 0) ON CONFLICT (name) DO UPDATE SET exclusive_token = excluded.exclusive_token \
             WHERE f.exclusive_token <= excluded.exclusive_token AND f.shared_token <= excluded.exclusive_token"
        ),
        Mode::Shared => format!(
            "{columns} ($1, 0, $2) ON CONFLICT (name) DO UPDATE SET shared_token = \
             CASE WHEN f.shared_token < excluded.shared_token THEN excluded.shared_token ELSE f.shared_token END \
             WHERE f.exclusive_token <= excluded.shared_token"
        ),
    }
}

/// The statement that raises the mark on MySQL. There, the row count does not distinguish a refusal from an unchanged row, so if
/// the token is stale, the statement sets the last insert id to the mark. The parameters are the lock's name in [`hex`], which no
/// character set conversion changes, and the token three times.
pub(super) fn raise_mysql(table: &str, mode: Mode) -> String {
    let columns = format!("INSERT INTO {table} (name, exclusive_token, shared_token) VALUES");
    match mode {
        Mode::Exclusive => format!(
            "{columns} (UNHEX(?), ?, 0) ON DUPLICATE KEY UPDATE exclusive_token = \
             IF(? >= GREATEST(exclusive_token, shared_token), ?, \
             exclusive_token + 0 * LAST_INSERT_ID(GREATEST(exclusive_token, shared_token)))"
        ),
        Mode::Shared => format!(
            "{columns} (UNHEX(?), 0, ?) ON DUPLICATE KEY UPDATE shared_token = \
             IF(? >= exclusive_token, GREATEST(shared_token, ?), \
             shared_token + 0 * LAST_INSERT_ID(exclusive_token))"
        ),
    }
}

/// The UTF-8 bytes of a text as hexadecimal digits.
pub(super) fn hex(text: &str) -> String {
    text.bytes().map(|byte| format!("{byte:02x}")).collect()
}

/// Selects both marks of a lock.
pub(super) fn look(table: &str) -> String {
    format!("SELECT exclusive_token, shared_token FROM {table} WHERE name = $1")
}

/// Selects both marks of a lock on MySQL. The parameter is the lock's name in [`hex`]. It is a locking read (`FOR UPDATE`),
/// because such a read neither uses a transaction's snapshot nor creates one.
pub(super) fn look_mysql(table: &str) -> String {
    format!("SELECT exclusive_token, shared_token FROM {table} WHERE name = UNHEX(?) FOR UPDATE")
}
