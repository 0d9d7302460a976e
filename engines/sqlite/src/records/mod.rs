//! Reads and compare-and-sets stored text values: the engine's [setting](leasehold_core::Engine::setting), and the
//! records of scheduled jobs.

mod jobs;

use leasehold_core::engine::Swap;
use leasehold_core::{Outcome, Result};

use crate::connection::context::Context;
use crate::connection::store::{Entry, Store, WAIT_MAX};
use crate::error;
use crate::schema::Cell;

/// Applies the compare-and-set `change`, if there is one, and returns the setting's resulting value.
pub(crate) fn setting(store: &Store, context: &Context, change: Option<Swap>) -> Result<Option<String>> {
    let Some(Swap { expected, new }) = change else { return read(store, context, Cell::Setting) };
    let previous = swap(store, context, Cell::Setting, expected.as_deref(), Some(&new))?;
    Ok(if previous == expected { Some(new) } else { previous })
}

/// Reads a value. `store` must be a separate connection, because its busy timeout is changed.
pub(crate) fn read(store: &Store, context: &Context, cell: Cell<'_>) -> Result<Option<String>> {
    let fail = |e| error::sqlite(cell.table(), &context.paths.path, e);
    store.wire.set_busy_timeout(WAIT_MAX).map_err(fail)?;
    store.wire.value(cell).map_err(fail)
}

/// Durably replaces the value if it is `expected`, and returns the previous one. `store` must be a separate connection
/// that is closed afterwards.
pub(crate) fn swap(
    store: &Store,
    context: &Context,
    cell: Cell<'_>,
    expected: Option<&str>,
    new: Option<&str>,
) -> Result<Option<String>> {
    let fail = |e| error::sqlite(cell.table(), &context.paths.path, e);
    let wire = &store.wire;
    wire.flush_commits(true).map_err(fail)?;
    if store.enter()? != Entry::In {
        return Err(error::replaced(cell.table(), &context.paths.path));
    }
    // Without a commit, closing the connection rolls the transaction back.
    let previous = wire.value(cell).map_err(fail)?;
    if previous.as_deref() == expected && expected != new {
        wire.set_value(cell, new).map_err(fail)?;
        // If only the fsync failed, the commit may be in the log and take effect.
        wire.commit().map_err(|e| fail(e).with_outcome(Outcome::Unknown))?;
    }
    Ok(previous)
}
