//! How many locks of a set a client tries at once.
//!
//! The tries from the first busy lock on are wasted, and take the engine's time from grants. As in a retry budget, each one must be
//! earned back by grants. Rare contention then changes nothing, and under steady contention the width falls to one.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::budget::BUDGET_FIRST;

const WIDTH_MAX: usize = BUDGET_FIRST;
const GRANTS_PER_WASTED_TRY: usize = 32;
/// The limit lets a client recover soon after a long period of contention.
const DEBT_MAX: usize = 4 * WIDTH_MAX * GRANTS_PER_WASTED_TRY;

#[derive(Debug, Default)]
pub(crate) struct Lookahead {
    /// The grants that are still to be earned.
    debt: AtomicUsize,
}

impl Lookahead {
    /// The width for a call that has found its last `streak` locks free. The streak keeps a large free set fast beside contended ones.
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
