//! The service's log. Requests never wait for it.

use log::Level;

use crate::output::{self, ERROR, NOTE, WARNING, printable, redacted, stderr};
use crate::verbose;

/// Queues a line. Lines contain the names and owners that callers chose, so control characters are escaped.
pub(super) fn write(level: Level, line: &str) {
    if level <= threshold(output::is_quiet(), verbose::is_on()) {
        let (style, label) = match level {
            Level::Error => (ERROR, "error:"),
            Level::Warn => (WARNING, "warning:"),
            _ => (NOTE, "leasehold:"),
        };
        stderr::write_line(redacted(format_args!("{style}{label}{style:#} {}", printable(line))));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quiet_keeps_the_unlock_records() {
        assert_eq!(threshold(true, true), Level::Warn);
    }
}
