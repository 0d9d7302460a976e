//! The server's wall clock, as far as the `Date` header of its responses reveals it.

use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::DATE;
use leasehold_core::Moment;
use reqsign_core::time::Timestamp;

/// One `Date` header. The server read its clock between `sent` and `received`, and rounded down to a second.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServerClock {
    date: Duration,
    sent: Moment,
    received: Moment,
}

impl ServerClock {
    pub(crate) fn read(headers: &HeaderMap, sent: Moment, received: Moment) -> Option<Self> {
        let date = Timestamp::parse_rfc2822(headers.get(DATE)?.to_str().ok()?).ok()?;
        Some(Self { date: Duration::from_secs(date.as_second().try_into().ok()?), sent, received })
    }

    /// The header's value, in seconds since 1970.
    pub(crate) fn seconds(self) -> u64 {
        self.date.as_secs()
    }

    /// An upper bound of the server's time at `now`, in seconds since 1970.
    pub(crate) fn at_most(self, now: Moment) -> u64 {
        let elapsed = now.since(self.sent);
        self.date.as_secs() + 1 + elapsed.as_secs() + u64::from(elapsed.subsec_nanos() > 0)
    }

    /// The local time by which `span` has passed on the server's clock since it showed `seconds`.
    pub(crate) fn after(self, seconds: u64, span: Duration) -> Moment {
        self.received + Duration::from_secs(seconds).saturating_add(span).saturating_sub(self.date)
    }
}
