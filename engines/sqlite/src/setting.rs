//! The lock space's setting: the one row of a table that the first change creates.

use leasehold_core::Result;
use leasehold_core::engine::Swap;

use crate::error;
use crate::store::{Context, Entry, Store, WAIT_MAX};

/// Applies `change` and returns the value. `store` must be a connection of its own, because its options are changed.
pub(crate) fn swap(store: &Store, context: &Context, change: Option<&Swap>) -> Result<Option<String>> {
    let fail = |e| error::sqlite("setting", &context.paths.path, e);
    let wire = &store.wire;
    let Some(change) = change else {
        wire.wait_when_busy(WAIT_MAX).map_err(fail)?;
        return wire.setting().map_err(fail);
    };
    wire.flush_commits(true).map_err(fail)?;
    if store.enter()? != Entry::In {
        return Err(error::replaced("setting", &context.paths.path));
    }
    // On an early return, closing the connection rolls the transaction back.
    let current = wire.setting().map_err(fail)?;
    if current != change.expected {
        return Ok(current);
    }
    wire.set_setting(&change.new).map_err(fail)?;
    // A commit that fails in its fsync may be in the log.
    wire.commit().map_err(|e| fail(e).with_outcome(leasehold_core::Outcome::Unknown))?;
    Ok(Some(change.new.clone()))
}
