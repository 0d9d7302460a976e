//! Stored text values that never expire: the engine's [setting](leasehold_core::Engine::setting), and the records of
//! scheduled jobs.
//!
//! This file reads and compare-and-sets one value. `jobs` builds the `JobStore` on that.

mod jobs;

use leasehold_core::engine::Swap;
use leasehold_core::{Outcome, Result};

use crate::connection::context::Context;
use crate::connection::store::{Begin, Store, WAIT_MAX};
use crate::error;
use crate::schema::RecordKey;

/// Applies the compare-and-set `change`, if there is one, and returns the setting's resulting value.
pub(crate) fn setting(store: &Store, context: &Context, change: Option<Swap>) -> Result<Option<String>> {
    let Some(Swap { expected, new }) = change else { return read(store, context, RecordKey::Setting) };
    let previous = swap(store, context, RecordKey::Setting, expected.as_deref(), Some(&new))?;
    Ok(if previous == expected { Some(new) } else { previous })
}

/// Reads a value. `store` must be a separate connection, because its busy timeout is changed.
pub(crate) fn read(store: &Store, context: &Context, record: RecordKey<'_>) -> Result<Option<String>> {
    let fail = |e| error::sqlite(record.table(), &context.paths.path, e);
    store.sql.set_busy_timeout(WAIT_MAX).map_err(fail)?;
    store.sql.value(record).map_err(fail)
}

/// Durably replaces the value if it is `expected`, and returns the previous one. `store` must be a separate connection
/// that is closed afterwards.
pub(crate) fn swap(
    store: &Store,
    context: &Context,
    record: RecordKey<'_>,
    expected: Option<&str>,
    new: Option<&str>,
) -> Result<Option<String>> {
    let fail = |e| error::sqlite(record.table(), &context.paths.path, e);
    let sql = &store.sql;
    sql.flush_commits(true).map_err(fail)?;
    store.retry_if_full(|| {
        if store.begin_write()? != Begin::Started {
            return Err(error::replaced(record.table(), &context.paths.path));
        }
        // Without a commit, closing the connection rolls the transaction back.
        let previous = sql.value(record).map_err(fail)?;
        if previous.as_deref() == expected && expected != new {
            sql.set_value(record, new).map_err(fail)?;
            // If only the fsync failed, the commit may be in the log and take effect.
            sql.commit().map_err(|e| fail(e).with_outcome(Outcome::Unknown))?;
        }
        Ok(previous)
    })
}
