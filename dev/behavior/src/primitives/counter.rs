//! A counter in a file. An increment takes three steps, so two concurrent increments lose an update.

use std::io::ErrorKind;
use std::path::Path;

use leasehold::Mutex;

use crate::verdict::{Failure, Verdict, ensure};

/// A caller gives up after this many transient errors, each of which takes about one TTL.
const UNANSWERED_MAX: u32 = 20;

/// A fresh counter.
pub(crate) fn create(file: &Path) -> Verdict {
    Ok(std::fs::write(file, "0 0")?)
}

/// The number, and the token under which it was written last.
pub(crate) fn read(file: &Path) -> Verdict<(u64, u64)> {
    let text = match std::fs::read_to_string(file) {
        Err(e) if e.kind() == ErrorKind::InvalidData => String::new(),
        read => read?,
    };
    let (count, token) = text
        .split_once(' ')
        .ok_or_else(|| Failure::Violation(format!("read `{text}`: somebody writes at the same time")))?;
    Ok((count.parse()?, token.parse()?))
}

/// One increment: read, let others run, write.
pub(crate) async fn increment(file: &Path, token: u64) -> Verdict {
    let (count, last) = read(file)?;
    ensure!(token > last, "token {token} comes after {last}");
    tokio::task::yield_now().await;
    std::thread::yield_now();
    Ok(std::fs::write(file, format!("{} {token}", count + 1))?)
}

/// One increment under a lock. Returns `false` if the lease had expired by the end, for example because the process stalled
/// for a whole TTL. The increment may then have corrupted the counter for the other callers too.
pub(crate) async fn increment_locked(file: &Path, lock: &Mutex, in_chaos: bool) -> Verdict<bool> {
    let mut unanswered = 0;
    let guard = loop {
        match lock.lock().await {
            // TTLs are short under chaos, and on a busy machine a reply may take longer than one TTL.
            Err(error) if in_chaos && error.is_transient() && unanswered < UNANSWERED_MAX => unanswered += 1,
            got => break got?,
        }
    };
    let done = increment(file, guard.token().get()).await;
    if !guard.is_valid() {
        return Ok(false);
    }
    done?;
    // An unconfirmed release is retried in the background. The increment was complete while the lock was held.
    drop(guard.release().await);
    Ok(true)
}

/// Whether a round with these results is valid. If one participant's lease expired, that may have caused the errors of the
/// others.
pub(crate) fn counts(parts: impl IntoIterator<Item = Verdict<bool>>) -> Verdict<bool> {
    let parts: Vec<_> = parts.into_iter().collect();
    if parts.iter().any(|part| matches!(part, Ok(false))) {
        return Ok(false);
    }
    parts.into_iter().try_fold(true, |_, part| part)
}

/// One increment without a lock or a token, which may overwrite other increments.
pub(crate) async fn increment_unlocked(file: &Path) -> Verdict {
    let count = read(file).map_or(0, |(count, _)| count);
    tokio::task::yield_now().await;
    std::thread::yield_now();
    Ok(std::fs::write(file, format!("{} 0", count + 1))?)
}
