//! Fault probabilities, and the seeded generator that draws faults from them.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use leasehold_core::sync::Unpoisoned;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The probability of each fault, in thousandths, and the maximum delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The seed of the random number generator.
    pub seed: u64,
    /// The probability that a request, a reply or a hint is delayed.
    pub delayed: u16,
    /// The maximum length of such a delay.
    pub delay_max: Duration,
    /// The probability that a request is dropped before it takes effect.
    pub request_lost: u16,
    /// The probability that a reply is dropped after its request has taken effect.
    pub reply_lost: u16,
    /// The probability that a request is delivered twice before its reply.
    pub doubled: u16,
    /// The probability that a request is delivered again later, possibly after its reply.
    pub doubled_late: u16,
    /// The maximum delay of such a late duplicate.
    pub double_max: Duration,
    /// The probability that a hint is dropped.
    pub hint_lost: u16,
    /// The probability that a hint is delivered twice.
    pub hint_doubled: u16,
}

impl Plan {
    /// A plan with every fault, each likely to occur within a hundred requests but rare enough for calls to succeed.
    pub const fn seeded(seed: u64) -> Self {
        Self {
            seed,
            delayed: 200,
            delay_max: Duration::from_millis(4),
            request_lost: 20,
            reply_lost: 20,
            doubled: 20,
            doubled_late: 20,
            double_max: Duration::from_millis(20),
            hint_lost: 50,
            hint_doubled: 50,
        }
    }

    /// A plan without faults. Start from it to enable a single fault.
    pub const fn calm(seed: u64) -> Self {
        Self {
            delayed: 0,
            request_lost: 0,
            reply_lost: 0,
            doubled: 0,
            doubled_late: 0,
            hint_lost: 0,
            hint_doubled: 0,
            ..Self::seeded(seed)
        }
    }
}

/// The faults of one request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fate {
    pub(crate) before: Duration,
    pub(crate) request_lost: bool,
    pub(crate) doubled: bool,
    pub(crate) again: Option<Duration>,
    pub(crate) after: Duration,
    pub(crate) reply_lost: bool,
}

/// The faults of one hint.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HintFate {
    pub(crate) delay: Duration,
    pub(crate) copies: usize,
}

/// Draws the faults of one layer.
#[derive(Debug)]
pub(crate) struct Dice {
    plan: Plan,
    rng: Mutex<StdRng>,
}

impl Dice {
    pub(crate) fn new(plan: Plan) -> Self {
        Self { plan, rng: Mutex::new(StdRng::seed_from_u64(plan.seed)) }
    }

    fn rng(&self) -> MutexGuard<'_, StdRng> {
        // A generator has no state that a panic could leave half changed.
        self.rng.lock().unpoisoned()
    }

    /// Always draws the same number of random values, so that changing one probability does not change the rest of the
    /// sequence.
    pub(crate) fn fate(&self) -> Fate {
        let plan = &self.plan;
        let mut rng = self.rng();
        let mut hit = |of_a_thousand: u16| rng.random_range(0..1000) < of_a_thousand;
        let (early, late) = (hit(plan.delayed), hit(plan.delayed));
        let (request_lost, reply_lost) = (hit(plan.request_lost), hit(plan.reply_lost));
        let (doubled, doubled_late) = (hit(plan.doubled), hit(plan.doubled_late));
        let mut part = |most: Duration| most.mul_f64(rng.random_range(0.0..=1.0));
        let (before, again, after) = (part(plan.delay_max), part(plan.double_max), part(plan.delay_max));
        Fate {
            before: if early { before } else { Duration::ZERO },
            request_lost,
            doubled,
            again: doubled_late.then_some(again),
            after: if late { after } else { Duration::ZERO },
            reply_lost,
        }
    }

    pub(crate) fn hint(&self) -> HintFate {
        let plan = &self.plan;
        let mut rng = self.rng();
        let mut hit = |of_a_thousand: u16| rng.random_range(0..1000) < of_a_thousand;
        let (delayed, lost, doubled) = (hit(plan.delayed), hit(plan.hint_lost), hit(plan.hint_doubled));
        let delay = plan.delay_max.mul_f64(rng.random_range(0.0..=1.0));
        HintFate {
            delay: if delayed { delay } else { Duration::ZERO },
            copies: if lost { 0 } else { 1 + usize::from(doubled) },
        }
    }
}
