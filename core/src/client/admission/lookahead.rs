//! Decides how many locks a call that acquires several locks tries concurrently. That number is the *width*.
//!
//! When one lock is busy, its try and the tries of the later locks are wasted, and take engine time away from grants. As in
//! a retry budget, each wasted try adds a debt that grants must pay off. Rare contention therefore changes nothing, and
//! under steady contention the width falls to one.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::budget::BUDGET_INITIAL;

const WIDTH_MAX: usize = BUDGET_INITIAL;
const GRANTS_PER_WASTED_TRY: usize = 32;
/// The debt is capped, so that a client recovers soon after a long period of contention.
const DEBT_MAX: usize = 4 * WIDTH_MAX * GRANTS_PER_WASTED_TRY;

#[derive(Debug, Default)]
pub(crate) struct Lookahead {
    /// How many grants are still needed to pay for the wasted tries.
    debt: AtomicUsize,
}

impl Lookahead {
    /// How many locks a call may try concurrently after it has found its last `streak` locks free. A long streak raises that
    /// number, so that a large set of free locks stays fast while other calls meet contention.
    pub(crate) fn width(&self, streak: usize) -> usize {
        let allowed = (2 * WIDTH_MAX).saturating_sub(self.debt.load(Relaxed) / GRANTS_PER_WASTED_TRY);
        allowed.max(streak / 4).clamp(1, WIDTH_MAX)
    }

    pub(crate) fn record(&self, granted: usize, wasted: usize) {
        self.debt.update(Relaxed, Relaxed, |debt| {
            debt.saturating_add(wasted * GRANTS_PER_WASTED_TRY).saturating_sub(granted).min(DEBT_MAX)
        });
    }
}
