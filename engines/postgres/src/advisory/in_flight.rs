//! Counts a session's requests in flight, so that one timer covers all of them and no request needs its own.

use std::sync::{Mutex, MutexGuard};

use leasehold_core::Moment;
use leasehold_core::sync::Unpoisoned;

/// The number of requests in flight, and since when that number has been above zero.
#[derive(Default)]
pub(super) struct InFlight(Mutex<Option<(usize, Moment)>>);

/// Counts one request as in flight, until this guard is dropped.
pub(super) struct InFlightGuard<'a>(&'a InFlight);

impl InFlight {
    fn lock(&self) -> MutexGuard<'_, Option<(usize, Moment)>> {
        self.0.lock().unpoisoned()
    }

    pub(super) fn begin(&self, now: Moment) -> InFlightGuard<'_> {
        self.lock().get_or_insert((0, now)).0 += 1;
        InFlightGuard(self)
    }

    /// Since when at least one request has been in flight without a break.
    pub(super) fn since(&self) -> Option<Moment> {
        self.lock().map(|(_, since)| since)
    }
}

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        let mut in_flight = self.0.lock();
        *in_flight = in_flight.filter(|(count, _)| *count > 1).map(|(count, since)| (count - 1, since));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_time_is_kept_until_the_last_request_ends() {
        let (in_flight, at) = (InFlight::default(), Moment::from_nanos);
        let (first, second) = (in_flight.begin(at(1)), in_flight.begin(at(2)));
        drop(first);
        assert_eq!(in_flight.since(), Some(at(1)));
        drop(second);
        assert_eq!(in_flight.since(), None);
        let _third = in_flight.begin(at(3));
        assert_eq!(in_flight.since(), Some(at(3)));
    }
}
