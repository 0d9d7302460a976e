//! Decides the size and the time of the next batch of removals. It does no I/O and reads no clock.

use std::time::Duration;

use crate::clock::Moment;
use crate::util::backoff::Backoff;

/// The longest pause between two batches of retries.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The bounds of the pause between two batches of repeats, and between two repeats for one claim.
pub(super) const REPEAT_PAUSE_MIN: Duration = Duration::from_secs(1);
pub(super) const REPEAT_PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long a batch may take. The timeout grows while batches exceed it, because repeating requests makes a slow engine slower.
const TIMEOUT: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(8));

/// Why a removal is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// An earlier removal has failed, so the claim may be blocking its lock now.
    Retry,
    /// The claim's `join` may still arrive. That is rare, so these are the least important requests.
    Repeat,
}

#[derive(Debug)]
pub(super) struct Pace {
    kind: Kind,
    /// The most removals in the next batch.
    pub(super) size: usize,
    pub(super) not_before: Moment,
    pub(super) timeout: Backoff,
    /// The pause after a batch that fails.
    pause: Backoff,
}

impl Pace {
    pub(super) fn new(kind: Kind) -> Self {
        let pause = match kind {
            Kind::Retry => Backoff::new(Duration::from_millis(10), RETRY_PAUSE_MAX),
            Kind::Repeat => Backoff::new(2 * REPEAT_PAUSE_MIN, REPEAT_PAUSE_MAX),
        };
        Self { kind, size: 1, not_before: Moment::BOOT, timeout: TIMEOUT, pause }
    }

    /// Records how many of a batch's `size` removals the engine has confirmed; `None` if it has not answered in time.
    pub(super) fn record(&mut self, size: usize, confirmed: Option<usize>, sent: Moment, now: Moment) {
        match confirmed {
            Some(_) => self.timeout.reset(),
            None => self.timeout.advance(),
        }
        let (confirmed, took) = (confirmed.unwrap_or(0), now.since(sent));
        (self.size, self.not_before) = match self.kind {
            // Catch up, but pause for as long as the batch took, to leave time for other requests.
            Kind::Retry if confirmed > 0 => {
                let next = if took <= Duration::from_millis(500) { 2 * confirmed } else { confirmed / 2 };
                (next.clamp(1, 1024), now + took.min(RETRY_PAUSE_MAX))
            }
            Kind::Repeat if confirmed == size.max(1) && took <= Duration::from_millis(250) => {
                ((2 * size).min(64), sent + REPEAT_PAUSE_MIN)
            }
            _ => {
                (self.size, self.not_before) = (1, sent + self.pause.next_delay());
                return;
            }
        };
        self.pause.reset();
    }
}
