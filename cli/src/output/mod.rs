//! Printing: data goes to stdout, everything else to stderr.
//!
//! The streams of `anstream` use colour only on a terminal, and honour NO_COLOR and CLICOLOR.
//!
//! Messages and [`data`] for people are made [`harmless`] here. That keeps their line breaks and tabs, so a caller must still pass an
//! owner or a payload through [`printable`]. A lock's name has no control characters. What scripts read goes through [`line()`] or
//! [`json`].

pub(crate) mod stderr;

use std::fmt::Display;
use std::io::{ErrorKind, Write};
use std::ops::ControlFlow;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anstyle::{AnsiColor, Style};
use comfy_table::{CellAlignment, ContentArrangement, Table, presets};
use leasehold::Clock;
use leasehold::clock::BootClock;
use leasehold::examine::Finding;
use leasehold_core::escape::{self, is_special};
use nix::poll::PollTimeout;

pub(crate) use leasehold_core::escape::{field, printable};
pub(crate) use leasehold_core::url::describe_duration as span;

use crate::exit::Failure;

pub(crate) const ERROR: Style = AnsiColor::Red.on_default().bold();
pub(crate) const WARNING: Style = AnsiColor::Yellow.on_default().bold();
pub(crate) const NOTE: Style = Style::new().bold();

/// How often a full stdout is polled.
const STDOUT_POLL: Duration = Duration::from_millis(50);

/// A longer first cell of a table moves only the rest of its own row, so that one long name does not widen every row.
const FIRST_COLUMN_MAX: usize = 60;

static QUIET: AtomicBool = AtomicBool::new(false);
/// An argument that may contain a secret, and its replacement.
static REDACTED: OnceLock<(String, String)> = OnceLock::new();

/// Replaces `secret` in all later output, including the library's errors.
pub(crate) fn redact(secret: &str, replacement: String) {
    REDACTED.get_or_init(|| (secret.to_owned(), replacement));
}

/// The text without secrets.
pub(crate) fn redacted(text: impl Display) -> String {
    let text = text.to_string();
    match REDACTED.get() {
        // The library's errors are escaped already.
        Some((secret, replacement)) => {
            text.replace(secret, replacement).replace(&*printable(secret), replacement)
        }
        None => text,
    }
}

/// The text without secrets, and with all that a terminal or a CI system would interpret escaped, except for line breaks and tabs.
pub(crate) fn harmless(text: impl Display) -> String {
    escape::message(&redacted(text)).into_owned()
}

/// From now on, only errors are printed.
pub(crate) fn be_quiet() {
    QUIET.store(true, Ordering::Relaxed);
}

/// Whether only errors are printed.
pub(crate) fn is_quiet() -> bool {
    QUIET.load(Ordering::Relaxed)
}

/// Prints an error, even with `--quiet`.
pub(crate) fn error(text: impl Display) {
    tell(ERROR, "error:", text);
}

/// Whether a warning is printed. `--quiet` never hides a warning that can mean two holders.
pub(crate) fn is_shown(warning: &Finding) -> bool {
    !is_quiet() || warning.is_exclusion_at_risk()
}

/// Prints a warning of an engine.
pub(crate) fn finding(warning: &Finding) {
    if is_shown(warning) {
        warning_even_if_quiet(printable(&warning.to_string()));
    }
}

/// Prints a problem that does not stop the command.
pub(crate) fn warning(text: impl Display) {
    if !is_quiet() {
        warning_even_if_quiet(text);
    }
}

/// Prints a problem that `--quiet` must not hide.
pub(crate) fn warning_even_if_quiet(text: impl Display) {
    tell(WARNING, "warning:", text);
}

/// Prints a status message, which may appear among the command's own output.
pub(crate) fn note(text: impl Display) {
    if !is_quiet() {
        tell(NOTE, "leasehold:", text);
    }
}

/// Writes a line to stderr, even with `--quiet`.
fn tell(style: Style, label: &str, text: impl Display) {
    stderr::write_line(format!("{style}{label}{style:#} {}", harmless(text)));
    stderr::settle();
}

/// Waits until stdout has room for a line. A blocking write would keep the caller from reading signals.
pub(crate) async fn stdout_ready() {
    while !stderr::is_writable(std::io::stdout(), PollTimeout::ZERO) {
        BootClock.sleep_until(BootClock.now() + STDOUT_POLL).await;
    }
}

/// Writes text for people to stdout. A closed pipe is not an error, because it means that the reader needs no more.
pub(crate) fn data(text: impl Display) -> Result<(), Failure> {
    write(&harmless(text)).map(drop)
}

/// Writes text for a program to stdout. The caller must have passed each value from a server through [`field`]. Returns `Break` if
/// the reader has closed the pipe.
pub(crate) fn line(line: impl Display) -> Result<ControlFlow<()>, Failure> {
    write(&redacted(line))
}

/// Like [`data`], for text with styles. The caller must have escaped all text from users and servers.
pub(crate) fn styled(text: impl Display) -> Result<(), Failure> {
    line(text).map(drop)
}

fn write(line: &str) -> Result<ControlFlow<()>, Failure> {
    match writeln!(anstream::stdout(), "{line}") {
        Ok(()) => Ok(ControlFlow::Continue(())),
        Err(e) if e.kind() == ErrorKind::BrokenPipe => Ok(ControlFlow::Break(())),
        Err(e) => Err(Failure::internal("stdout")(e)),
    }
}

/// Writes a value to stdout as JSON.
pub(crate) fn json(value: &impl serde::Serialize) -> Result<(), Failure> {
    write_json(serde_json::to_string_pretty(value)).map(drop)
}

/// Writes a value as one [`line()`] of JSON.
pub(crate) fn json_line(value: &impl serde::Serialize) -> Result<ControlFlow<()>, Failure> {
    write_json(serde_json::to_string(value))
}

fn write_json(text: serde_json::Result<String>) -> Result<ControlFlow<()>, Failure> {
    let text = redacted(text.map_err(Failure::internal("JSON"))?);
    // serde_json escapes only the ASCII controls below the space.
    let escape =
        |c: char| if c > ' ' && is_special(c) { format!("\\u{:04x}", u32::from(c)) } else { c.into() };
    write(&text.chars().map(escape).collect::<String>())
}

/// Writes a table to stdout. The columns in `right` hold numbers and are aligned right.
pub(crate) fn table<const N: usize>(
    header: [&str; N],
    right: &[usize],
    rows: impl IntoIterator<Item = [String; N]>,
) -> Result<(), Failure> {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_content_arrangement(ContentArrangement::Disabled)
        .set_header(header);
    let mut long_cells = vec![None];
    for mut row in rows {
        long_cells.push((row[0].chars().count() > FIRST_COLUMN_MAX).then(|| std::mem::take(&mut row[0])));
        table.add_row(row.iter().map(|cell| printable(cell)));
    }
    for (at, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if right.contains(&at) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    let lines = table.lines().zip(long_cells).map(|(line, long)| match long {
        Some(cell) => format!("{}  {}", printable(&cell), line.trim()),
        None => line.trim_end().to_owned(),
    });
    data(lines.collect::<Vec<_>>().join("\n"))
}

/// Joins the lines of a message, such as an error with its causes.
pub(crate) fn one_line(message: &str) -> String {
    message.lines().map(str::trim).collect::<Vec<_>>().join("; ")
}

/// Like [`span`], but rounds up, for a duration that is an upper bound.
pub(crate) fn span_rounded_up(bound: Duration) -> String {
    let step = match bound.as_secs() {
        0 => 1,
        1..=9 => 100,
        10..=3599 => 1000,
        _ => 60_000,
    };
    span(bound.saturating_add(Duration::from_millis(step - 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans() {
        let said = [0, 250, 1_000, 9_999, 59_999, 60_000, 200_000, 7_200_000, 7_500_000]
            .map(|ms| span(Duration::from_millis(ms)));
        assert_eq!(
            said,
            ["0 ms", "250 ms", "1 s", "9.9 s", "59 s", "1 min", "3 min 20 s", "2 h", "2 h 5 min"]
        );
    }

    #[test]
    fn bounds_are_rounded_up() {
        let said = [250, 1_001, 9_999, 29_001, 30_000, 3_600_001]
            .map(|ms| span_rounded_up(Duration::from_millis(ms)));
        assert_eq!(said, ["250 ms", "1.1 s", "10 s", "30 s", "30 s", "1 h 1 min"]);
    }
}
