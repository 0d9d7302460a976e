//! SQL: the mark is a row, raised inside the caller's own transaction.
//!
//! The row stays locked until the transaction ends, so the check, the reads and the writes are atomic. A stale holder
//! cannot write in between, and a later holder waits.
//! ```no_run
//! # #[cfg(feature = "tokio-postgres")]
//! # async fn example(guard: &leasehold_core::Guard, client: &mut tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let fence = leasehold_fence::sql::Table::new();
//! let tx = fence.enter(guard, client.transaction().await?).await?; // raises; then read and write under it
//! tx.execute("UPDATE stock SET quantity = quantity - 1 WHERE id = 42", &[]).await?;
//! tx.commit().await?;
//! # Ok(()) }
//! ```
//! # Session settings
//! The fence leaves no setting behind in your connection. Its statements and [triggers](schema::triggers) do not depend on
//! `sql_mode`, the connection's character set, the date format or `session_replication_role`. What does depend on the session:
//! * [`Table::enter`] looks up an unqualified table name like any other statement: in the `search_path` or the current database,
//!   and temporary tables first. If sessions differ in that, use [`Table::named`] with the schema. Triggers always use the
//!   table that was found when they were installed.
//! * On MySQL, the text of a `TIMESTAMP` column depends on `time_zone`, so the lock name that you give to a trigger must not
//!   include such a column. A refusal changes `LAST_INSERT_ID()`.
//! * On SQLite, triggers see the rows that `REPLACE` removes for another unique key only under `PRAGMA recursive_triggers`.
//!
//! The wait for another transaction under the same lock is limited only by the database: `lock_timeout` on PostgreSQL (off by
//! default), `innodb_lock_wait_timeout` on MySQL, the busy timeout on SQLite. On PostgreSQL, set
//! `idle_in_transaction_session_timeout` so that a paused holder does not block its successors.
//!
//! tokio-postgres displays a server's error as `db error`; the reason is in the [`source`](std::error::Error::source) chain.
//!
//! # Cost
//! One statement for each transaction, which writes the lock's row. Transactions under one lock run one at a time, even
//! those of readers. A node of a hierarchy also writes the row of each ancestor, so the transactions of one tree run one at a
//! time as well.
//!
//! # What the fence cannot detect
//! * A transaction that is rolled back. That also undoes the raised mark, so an earlier holder may write afterwards.
//!   Commit even if you only read, or discard what you read.
//! * Writes by code that does not enter the fence. With [`schema::triggers`] the database refuses them.
//! * Reads **before** you enter, which may be out of date. Under REPEATABLE READ they also fix the snapshot for later
//!   reads: PostgreSQL and SQLite fail such a transaction, but MySQL does not. Enter first.
//! * On MySQL, tables without transactions, such as MyISAM. The marks and your data must be InnoDB.
//! * A database that was restored from a backup: its marks are as old as its data.

mod column;
mod dialect;
#[cfg(feature = "mysql_async")]
mod mysql_async;
#[cfg(feature = "rusqlite")]
mod rusqlite;
pub mod schema;
#[cfg(any(feature = "sqlx", feature = "sqlx-0_8"))]
mod sqlx;
#[doc(hidden)]
pub mod steps;
mod table;
#[cfg(feature = "tokio-postgres")]
mod tokio_postgres;

pub use column::Column;
pub use dialect::Dialect;
#[cfg(feature = "rusqlite")]
pub use rusqlite::declare;
pub use table::{Entered, Table, Transaction};
