//! Rate-limits the warnings that a client could trigger at any rate.

use std::time::Duration;

use leasehold::Moment;
use leasehold_core::sync::Unpoisoned;

use super::Service;

/// The shortest time between two warnings with the same cause.
const INTERVAL: Duration = Duration::from_secs(60);

impl Service {
    /// Logs a warning, unless a warning with the same `cause` was logged recently. A client must not be able to choose the text
    /// of `cause`, because each distinct cause stays in the table.
    pub(crate) fn warn_throttled(&self, cause: &str, line: &str) {
        let (mut causes, now) = (self.throttled.lock().unpoisoned(), self.env.now());
        let (next, omitted) = causes.entry_ref(cause).or_insert((Moment::BOOT, 0));
        if now < *next {
            *omitted += 1;
            return;
        }
        *next = now + INTERVAL;
        match std::mem::take(omitted) {
            0 => self.log(log::Level::Warn, line),
            omitted => {
                self.log(log::Level::Warn, &format!("{line} ({omitted} similar warnings were omitted)"))
            }
        }
    }
}
