//! Warnings that a client can cause at any rate.

use std::sync::Mutex;
use std::time::Duration;

use hashbrown::HashMap;
use leasehold::Moment;

use super::{Service, lock};

/// The shortest time between two warnings with the same cause.
const INTERVAL: Duration = Duration::from_secs(60);

/// For each cause, when it may be logged again, and how many warnings have been left out.
#[derive(Default)]
pub(crate) struct Throttle(Mutex<HashMap<String, (Moment, u64)>>);

impl Service {
    /// Logs a warning, unless one with this cause is recent. A client must not be able to choose the text of `cause`.
    pub(crate) fn warn_throttled(&self, cause: &str, line: &str) {
        let (mut causes, now) = (lock(&self.throttle.0), self.env.now());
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
