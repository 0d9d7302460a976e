//! The server's wall clock, as far as its responses reveal it.

use std::time::Duration;

use crate::Moment;

/// One reading of a server's wall clock, such as the `Date` header of an HTTP response.
#[derive(Clone, Copy, Debug)]
pub struct ServerClock {
    date: Duration,
    sent: Moment,
    received: Moment,
}

impl ServerClock {
    /// Creates a reading. The server read its clock between `sent` and `received`, and rounded it down to `seconds` since
    /// 1970.
    pub fn new(seconds: u64, sent: Moment, received: Moment) -> Self {
        Self { date: Duration::from_secs(seconds), sent, received }
    }

    /// The reading, in seconds since 1970.
    pub fn seconds(self) -> u64 {
        self.date.as_secs()
    }

    /// A [token floor](super::Store::token_floor) in microseconds since 1970. It is the local wall clock, clamped to the
    /// range in which the server's time at `now` must lie according to this reading. Two clients' floors therefore differ by
    /// at most one second plus the duration of a request.
    pub fn token_floor(self, wall_micros: u64, now: Moment) -> u64 {
        let micros = |elapsed: Duration| u64::try_from((self.date + elapsed).as_micros()).unwrap_or(u64::MAX);
        let earliest = micros(now.since(self.received));
        wall_micros.min(micros(now.since(self.sent) + Duration::from_secs(1))).max(earliest)
    }

    /// An upper bound of the server's time at `now`, in seconds since 1970.
    pub(super) fn at_most(self, now: Moment) -> u64 {
        let elapsed = now.since(self.sent);
        self.date.as_secs() + 1 + elapsed.as_secs() + u64::from(elapsed.subsec_nanos() > 0)
    }

    /// The local time by which the server's clock has certainly reached `seconds` plus `span`.
    pub(super) fn after(self, seconds: u64, span: Duration) -> Moment {
        self.received + Duration::from_secs(seconds).saturating_add(span).saturating_sub(self.date)
    }
}
