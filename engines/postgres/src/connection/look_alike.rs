//! Refuses servers that speak PostgreSQL's protocol, but grant an advisory lock to every caller. Both engines rely on those locks.

use leasehold_core::{Error, ErrorKind, Result};

/// The SQL columns whose values [`check`] takes.
pub(crate) const COLUMNS: &str = "version() AS product,
    current_setting('yb_silence_advisory_locks_not_supported_error', true) = 'on' AS silenced";

pub(crate) fn check(product: Option<&str>, is_silenced: bool, address: &str) -> Result<()> {
    let message = if product.is_some_and(|product| product.contains("CockroachDB")) {
        "the server is CockroachDB, whose advisory lock functions can succeed without locking; use PostgreSQL, or another engine"
    } else if is_silenced {
        "the server is YugabyteDB with `yb_silence_advisory_locks_not_supported_error`, so its advisory lock functions can \
         succeed without locking; turn that setting off, or use another engine"
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorKind::Unsupported, "connect", message).with("database", address))
}
