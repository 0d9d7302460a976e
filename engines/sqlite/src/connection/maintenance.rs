//! Periodic work that is too slow to do during a request: reserving more tokens on the disk, deleting expired
//! claims, and checkpointing the write-ahead log. It runs concurrently with requests, on its own connection.

use leasehold_core::Result;

use crate::connection::context::Context;
use crate::connection::paths::Identity;
use crate::connection::store::Store;
use crate::connection::sweep::Sweep;
use crate::error;
use crate::schema::Sql;
use crate::system::files::LOG;

/// Maintenance runs after this many commits of one engine.
pub(crate) const EVERY_COMMITS: u32 = 2000;
/// The most passive checkpoints in one run. Each copies the pages written during the previous one, and SQLite restarts
/// the log once all are copied.
const CHECKPOINTS_MAX: usize = 5;
/// If the log still has more pages than this after the passive checkpoints, maintenance forces it to restart from its
/// beginning, which blocks writers during an fsync. That happens only under sustained writing, when passive checkpoints
/// cannot catch up.
const LOG_PAGES_MAX: i64 = 24 * 1024;

/// If the write-ahead log's file exceeds this size when an engine opens, the engine runs a checkpoint, because
/// short-lived processes never reach [`EVERY_COMMITS`]. The file does not shrink afterwards, so later engines may
/// repeat the checkpoint needlessly, which is cheap.
const LOG_BYTES_AT_OPEN: u64 = 8 << 20;

pub(crate) fn at_open(context: &Context, identity: Identity) -> Result<()> {
    let log = std::fs::metadata(context.paths.companion(LOG));
    if log.is_ok_and(|log| log.len() > LOG_BYTES_AT_OPEN) {
        run(context, identity, false, None)
    } else {
        Ok(())
    }
}

/// Reserves more tokens if `tokens_low`, continues the sweep, and checkpoints the log. A failure is safe to ignore: the next
/// run retries, and a request that runs out of tokens reserves them itself.
pub(crate) fn run(
    context: &Context,
    identity: Identity,
    tokens_low: bool,
    sweep: Option<&mut Sweep>,
) -> Result<()> {
    let store = Store::open_extra(context, identity)?;
    if !store.is_current()? {
        return Err(error::replaced("maintenance", &context.paths.path));
    }
    if tokens_low {
        store.reserve_tokens(context, 0)?;
    }
    let swept = sweep.map_or(Ok(()), |sweep| sweep.advance(&store, context));
    checkpoint(&store).and(swept)
}

fn checkpoint(store: &Store) -> Result<()> {
    let mut log_pages = 0;
    for _ in 0..CHECKPOINTS_MAX {
        // Stop at an error. It may only mean that another process is running a checkpoint.
        let Ok((pages, copied)) = store.sql.checkpoint() else { break };
        if copied == pages && pages == log_pages {
            // All pages are copied and none were added since the last attempt, so the next writer restarts the log.
            return Ok(());
        }
        log_pages = pages;
    }
    if log_pages > LOG_PAGES_MAX {
        // This blocks writers only briefly, because most pages have been copied.
        store.with_turnstile(Sql::restart_log)?.ok();
    }
    Ok(())
}
