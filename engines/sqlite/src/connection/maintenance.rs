//! Periodic work that would delay a caller: checkpointing the write-ahead log, and making the token
//! reservation durable. It runs concurrently with requests, on its own connection.

use leasehold_core::Result;
use rusqlite::Result as SqliteResult;

use crate::connection::context::Context;
use crate::connection::paths::Identity;
use crate::connection::store::Store;
use crate::schema::Wire;
use crate::system::files::LOG;

/// Maintenance runs after this many commits of one engine.
pub(crate) const EVERY_COMMITS: u32 = 2000;
/// The most passive checkpoints in one run. Each copies the pages written during the previous one, and SQLite restarts
/// the log once all are copied.
const CHECKPOINTS_MAX: usize = 5;
/// Above this many pages, the log is restarted by force, which blocks writers during an fsync. Only sustained writing
/// keeps passive checkpoints from catching up.
const LOG_PAGES_MAX: i64 = 24 * 1024;

/// If the write-ahead log's file exceeds this size when an engine opens, the engine runs a checkpoint, because
/// short-lived processes never reach [`EVERY_COMMITS`]. The file does not shrink afterwards, so later engines may
/// repeat the checkpoint needlessly, which is cheap.
const LOG_BYTES_AT_OPEN: u64 = 8 << 20;

pub(crate) fn at_open(context: &Context, identity: Identity) -> Result<()> {
    let log = std::fs::metadata(context.paths.companion(LOG));
    if log.is_ok_and(|log| log.len() > LOG_BYTES_AT_OPEN) { run(context, identity, false) } else { Ok(()) }
}

/// Checkpoints the log, and reserves more tokens if `tokens_low`. A failure is safe to ignore: the next run retries,
/// and a request that runs out of tokens reserves them itself.
pub(crate) fn run(context: &Context, identity: Identity, tokens_low: bool) -> Result<()> {
    let store = Store::again(context, identity)?;
    if !store.is_same()? {
        return Ok(());
    }
    // Service mode calls `extend` on every run, because it also deletes expired claims. Direct clients delete them when
    // they open the database, which a service rarely does.
    if tokens_low || context.service {
        store.extend(context, 0)?;
    }
    let mut log_pages = 0;
    for _ in 0..CHECKPOINTS_MAX {
        // Another process may be running a checkpoint.
        let Ok((pages, copied)) = store.wire.checkpoint(false) else { break };
        if copied == pages && pages == log_pages {
            // All pages are copied and none were added since the last attempt, so the next writer restarts the log.
            return Ok(());
        }
        log_pages = pages;
    }
    if log_pages > LOG_PAGES_MAX {
        // This blocks writers only briefly, because most pages have been copied.
        store.undisturbed(restart_log)?.ok();
    }
    Ok(())
}

fn restart_log(wire: &Wire) -> SqliteResult<()> {
    wire.set_busy_timeout(std::time::Duration::from_millis(100))?;
    wire.checkpoint(true)?;
    wire.set_busy_timeout(std::time::Duration::ZERO)
}
