//! Writes lines to stderr, which may be a full pipe or a stopped terminal.
//!
//! A process that renews locks or reads signals from a descriptor must not block on stderr, so after [`never_block`] a
//! thread does the writing. `O_NONBLOCK` cannot be used, because CMD shares the file description.

use std::collections::VecDeque;
use std::io;
use std::os::fd::AsFd;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

use anstream::{AutoStream, ColorChoice, adapter};
use leasehold_core::sync::Unpoisoned;
use nix::errno::Errno;
use nix::libc::PIPE_BUF;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::WARNING;
use crate::signals::spawn_thread;

/// The most lines that wait for stderr. Beyond that the oldest are dropped, because the last ones say why the process ends.
const LINES_MAX: usize = 4096;
/// How long the last lines may take at exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long other output waits for earlier lines.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(250);

static QUEUE: Mutex<Queue> = Mutex::new(Queue::new());
static CHANGED: Condvar = Condvar::new();

struct Queue {
    may_block: bool,
    has_thread: bool,
    lines: VecDeque<String>,
    /// Whether the thread has taken a line and not yet written it.
    is_writing: bool,
    /// How many lines were dropped since the last one that was written.
    dropped: usize,
}

impl Queue {
    const fn new() -> Self {
        Self { may_block: true, has_thread: false, lines: VecDeque::new(), is_writing: false, dropped: 0 }
    }

    fn push(&mut self, line: String) {
        if self.lines.len() == LINES_MAX {
            self.lines.pop_front();
            self.dropped += 1;
        }
        self.lines.push_back(line);
    }

    /// Takes the next line, preceded by a warning if lines were dropped before it. Also returns how many lines the text
    /// accounts for, including the dropped ones, so that the caller can count them all as dropped if the write fails.
    fn pop(&mut self) -> Option<(String, usize)> {
        let line = self.lines.pop_front()?;
        Some(match std::mem::take(&mut self.dropped) {
            0 => (line, 1),
            count => {
                let warning = format!("{count} log lines were dropped, because stderr was blocked");
                (format!("{WARNING}warning:{WARNING:#} {warning}\n{line}"), count + 1)
            }
        })
    }

    fn is_busy(&self) -> bool {
        self.is_writing || !self.lines.is_empty()
    }

    /// Writes the queued lines on the calling thread. If that thread must not block, the lines stay queued while stderr is
    /// full.
    fn write_here(&mut self) {
        let timeout = if self.may_block { PollTimeout::NONE } else { PollTimeout::ZERO };
        while is_writable(io::stderr(), timeout)
            && let Some((text, count)) = self.pop()
        {
            if !write(&text, timeout) {
                self.dropped += count;
            }
        }
    }
}

fn queue() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unpoisoned()
}

/// From now on [`write_line`] does not wait for stderr. Call [`flush`] before the process exits.
pub(crate) fn never_block() {
    queue().may_block = false;
}

/// Writes or queues a line, which has no final newline.
pub(crate) fn write_line(line: String) {
    let mut queue = queue();
    queue.push(line);
    // Start the writer thread only at the first line, because most runs print nothing.
    if !queue.may_block && !queue.has_thread {
        queue.has_thread = spawn_thread("stderr", write_queued).is_ok();
    }
    if queue.has_thread { CHANGED.notify_all() } else { queue.write_here() }
}

/// Waits briefly for the queued lines, so that they precede what CMD or stdout prints next. Does not wait if stderr is full.
pub(crate) fn settle() {
    if is_writable(io::stderr(), PollTimeout::ZERO) {
        wait_until_written(SETTLE_TIMEOUT);
    }
}

/// Waits for the queued lines before the process exits, for at most [`FLUSH_TIMEOUT`].
pub(crate) fn flush() {
    wait_until_written(FLUSH_TIMEOUT);
}

fn wait_until_written(timeout: Duration) {
    let mut queue = queue();
    if queue.has_thread {
        drop(CHANGED.wait_timeout_while(queue, timeout, |queue| queue.is_busy()));
    } else if queue.is_busy() {
        queue.write_here();
    }
}

fn write_queued() {
    let mut locked = queue();
    loop {
        let Some((text, count)) = locked.pop() else {
            CHANGED.notify_all();
            locked = CHANGED.wait(locked).unpoisoned();
            continue;
        };
        locked.is_writing = true;
        drop(locked);
        let is_written = write(&text, PollTimeout::NONE);
        locked = queue();
        locked.is_writing = false;
        if !is_written {
            locked.dropped += count;
        }
    }
}

/// Writes a line to stderr, and returns whether all of it was written. It polls before each write, because CMD may have made
/// the descriptor non-blocking.
fn write(line: &str, timeout: PollTimeout) -> bool {
    let is_plain = AutoStream::choice(&io::stderr()) == ColorChoice::Never;
    let text = if is_plain { format!("{}\n", adapter::strip_str(line)) } else { format!("{line}\n") };
    let mut rest = text.as_bytes();
    while !rest.is_empty() && is_writable(io::stderr(), timeout) {
        // Write at most `PIPE_BUF` bytes, because a writable pipe takes that many without blocking.
        match nix::unistd::write(io::stderr(), &rest[..rest.len().min(PIPE_BUF)]) {
            Ok(count @ 1..) => rest = &rest[count..],
            Err(Errno::EINTR | Errno::EAGAIN) => {}
            _ => break,
        }
    }
    rest.is_empty()
}

/// Waits up to `timeout`, and returns whether a write to `stream` would not block. A write that would fail at once counts too.
pub(crate) fn is_writable(stream: impl AsFd, timeout: PollTimeout) -> bool {
    loop {
        match poll(&mut [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)], timeout) {
            Err(Errno::EINTR) => {}
            ready => return ready != Ok(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_lines_are_dropped_and_counted_once() {
        let mut queue = Queue::new();
        (0..LINES_MAX + 3).for_each(|number| queue.push(number.to_string()));
        let (first, count) = queue.pop().unwrap();
        assert!(first.ends_with(" 3 log lines were dropped, because stderr was blocked\n3"), "{first}");
        assert_eq!(count, 4);
        let rest: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(rest, (4..LINES_MAX + 3).map(|number| (number.to_string(), 1)).collect::<Vec<_>>());
    }
}
