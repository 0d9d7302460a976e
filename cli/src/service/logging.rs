//! The service's log. A thread of its own writes it to stderr, so that a full pipe or a stopped terminal delays no renewal.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;
use std::{io, thread};

use log::Level;

use crate::output::{self, NOTE, WARNING, printable};
use crate::verbose;

/// The most lines that wait for stderr. Further lines are dropped and counted.
const LINES_MAX: usize = 4096;
/// How long the last lines may take at exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static QUEUE: OnceLock<SyncSender<Entry>> = OnceLock::new();
static DROPPED: AtomicUsize = AtomicUsize::new(0);

enum Entry {
    Line(Level, String),
    /// The writer drops this sender when all earlier lines are written.
    Flush(SyncSender<()>),
}

/// Starts the writer. It inherits the signal mask of the calling thread.
pub(super) fn start() -> io::Result<()> {
    let (queue, entries) = sync_channel(LINES_MAX);
    QUEUE.get_or_init(|| queue);
    thread::Builder::new().name("log".into()).spawn(move || write_all(&entries)).map(drop)
}

/// Queues a line.
pub(super) fn write(level: Level, line: &str) {
    if level <= threshold(output::is_quiet(), verbose::is_on())
        && !enqueue(Entry::Line(level, line.to_owned()))
    {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

/// The most detailed level that is shown. `--quiet` keeps warnings, because they are the only record of manual unlocks.
const fn threshold(is_quiet: bool, is_verbose: bool) -> Level {
    match (is_quiet, is_verbose) {
        (true, _) => Level::Warn,
        (false, false) => Level::Info,
        (false, true) => Level::Trace,
    }
}

/// Waits until the queued lines are written, for at most [`FLUSH_TIMEOUT`].
pub(super) fn flush() {
    let (sender, written) = sync_channel(0);
    if enqueue(Entry::Flush(sender)) {
        // The process exits whether or not stderr has taken the lines.
        let _ = written.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn enqueue(entry: Entry) -> bool {
    QUEUE.get().is_some_and(|queue| queue.try_send(entry).is_ok())
}

fn write_all(entries: &Receiver<Entry>) {
    for entry in entries {
        let dropped = DROPPED.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            print(Level::Warn, &format!("{dropped} log lines were dropped, because stderr was blocked"));
        }
        match entry {
            Entry::Line(level, line) => print(level, &line),
            Entry::Flush(sender) => drop(sender),
        }
    }
}

/// Lines contain the names and owners that callers chose, so control characters are escaped.
fn print(level: Level, line: &str) {
    let line = printable(line);
    match level {
        Level::Error => output::error(line),
        Level::Warn => output::tell(format_args!("{WARNING}warning:{WARNING:#} {line}")),
        _ => output::tell(format_args!("{NOTE}leasehold:{NOTE:#} {line}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quiet_keeps_the_unlock_records() {
        assert_eq!(threshold(true, true), Level::Warn);
    }
}
