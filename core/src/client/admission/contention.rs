//! Remembers which locks are contended, and after an overload limits the rate of their joins, which is called pacing.
//!
//! The budget keeps the engine busy, but not necessarily with useful work: if the holders are the bottleneck, every further
//! join finds its lock taken. So each answer that finds a lock taken postpones the next join for a contended lock by one
//! delay, and each grant to a waiter cancels one delay.

use std::time::Duration;

use hashbrown::HashSet;

use crate::clock::Moment;
use crate::name::Name;

/// A lock that was found taken counts as contended for at least this long, and for at most twice as long.
const REMEMBERED: Duration = Duration::from_secs(3);
/// Pacing, the rate limit on joins for contended locks, is prolonged by this much for each caller that gives up while the
/// budget is holding its join back. The step is small, so that a single caller has almost no effect.
const PACING_STEP: Duration = Duration::from_millis(100);
const PACING_MAX: Duration = Duration::from_secs(10);
/// A *delay* is the time by which one answer that finds a lock taken postpones the next join for a contended lock. It is the
/// remaining time of the pacing divided by this. So it is 33 ms at most, and shrinks to zero as the pacing ends.
const DELAY_DIVISOR: u32 = 300;
/// One delay is cancelled each time the engine has granted or queued this many new claims, so that a fast engine is allowed
/// more unsuccessful joins than a slow one.
const STORED_PER_DELAY: u32 = 4;
/// How many delays may accumulate before any join is held back.
const BURST: u32 = 4;

#[derive(Debug, Default)]
pub(crate) struct Contention {
    /// The locks that were found taken since `rotated`, and those that were found taken in the period before that.
    taken: [HashSet<Name>; 2],
    rotated: Moment,
    paced_until: Moment,
    /// When the outstanding delays will have passed.
    delayed_until: Moment,
}

impl Contention {
    pub(super) fn is_contended(&mut self, name: &Name, now: Moment) -> bool {
        self.rotate(now);
        self.taken.iter().any(|names| names.contains(name))
    }

    pub(crate) fn remember(&mut self, name: &Name, now: Moment) {
        self.rotate(now);
        self.taken[0].insert(name.clone());
    }

    pub(super) fn is_paced(&self, now: Moment) -> bool {
        now < self.paced_until
    }

    /// When the next join for a contended lock may be sent.
    pub(super) fn next_join(&self, now: Moment) -> Moment {
        self.delayed_until - BURST * self.delay(now)
    }

    pub(super) fn record_overload(&mut self, now: Moment) {
        self.paced_until = (self.paced_until.max(now) + PACING_STEP).min(now + PACING_MAX);
    }

    /// Records that the engine has queued or refused a claim, which adds one delay. The total is capped, because joins that
    /// are not paced add delays too.
    pub(super) fn record_taken(&mut self, name: &Name, now: Moment) {
        self.remember(name, now);
        let delay = self.delay(now);
        self.delayed_until = (self.delayed_until.max(now) + delay).min(now + 4 * BURST * delay);
    }

    /// Records that a queued claim has been granted.
    pub(super) fn record_grant(&mut self, now: Moment) {
        self.delayed_until = self.delayed_until - self.delay(now);
    }

    /// Records that the engine has granted or queued a new claim.
    pub(super) fn record_stored(&mut self, now: Moment) {
        self.delayed_until = self.delayed_until - self.delay(now) / STORED_PER_DELAY;
    }

    fn delay(&self, now: Moment) -> Duration {
        self.paced_until.since(now) / DELAY_DIVISOR
    }

    fn rotate(&mut self, now: Moment) {
        let age = now.since(self.rotated);
        if age >= REMEMBERED {
            let recent = std::mem::take(&mut self.taken[0]);
            (self.taken[1], self.rotated) = (if age < 2 * REMEMBERED { recent } else { HashSet::new() }, now);
        }
    }
}
