//! Repeats the removal of claims whose `join` may still arrive.
//!
//! A proxy or the kernel can deliver a request long after its sender has given up on it. A late `join` then takes the lock for a
//! claim that has no owner, for its whole TTL or minimum hold. ADR 85 gives the reasons for this design.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::claim::{ClaimId, ClaimRef, Leave, Manner};
use crate::clock::{Clock, Moment};
use crate::engine::{Engine, Standing};
use crate::error::{Outcome, Result};
use crate::name::Name;

/// How long a request may be on its way. By default, Linux retransmits for a little over 15 minutes.
pub const LATE_MAX: Duration = Duration::from_secs(16 * 60);
/// The pause between two removals of a claim is a quarter of its request's age, within these bounds. Two batches are also at least
/// `PAUSE_MIN` apart.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// After a batch that succeeds within this time, the next may be twice as large, and at least `BATCH_START`. After any other, the
/// next has one removal.
const PROMPT: Duration = Duration::from_millis(250);
const BATCH_START: usize = 4;
const BATCH_MAX: usize = 64;
const CLAIMS_MAX: usize = 1024;

/// Whether a copy of a claim's `join` or try may still arrive, after this answer or without one. Not part of the stable API.
pub fn may_join_late(
    engine: &dyn Engine,
    (name, id): (&Name, ClaimId),
    answer: Option<&Result<Standing>>,
) -> bool {
    engine.was_resent(name, id)
        || answer.is_none_or(|answer| answer.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown))
}

/// A claim whose `join` or try may still arrive. Not part of the stable API.
#[derive(Debug)]
pub struct LateJoin {
    /// The claim. Its id must never be used again, because a removal would end the later hold.
    pub claim: ClaimRef,
    /// When the request was given up.
    pub since: Moment,
    /// How long the claim would block its lock.
    pub blocks_for: Duration,
}

/// The schedule of the removals. It does no I/O and reads no clock. Not part of the stable API.
#[derive(Debug)]
pub struct Evictions {
    due: BTreeMap<(Moment, ClaimId), LateJoin>,
    paused_until: Moment,
    /// How many removals the next batch may have. The previous batch raises it.
    allowance: Arc<AtomicUsize>,
}

/// Removals that are due. Not part of the stable API.
#[derive(Debug)]
pub struct EvictionBatch {
    /// They are evictions, because a release can hand the lock to a local waiter, which is wrong if the claim has been queued again
    /// behind another holder.
    pub leaves: Vec<Leave>,
    allowance: Arc<AtomicUsize>,
}

impl EvictionBatch {
    /// Sends the removals, and waits up to `timeout`. The answers decide only the next batch's size, because each removal is
    /// repeated in any case.
    ///
    /// # Cancel safety
    /// If the future is dropped, the batch counts as failed.
    pub async fn send(self, engine: &dyn Engine, clock: &dyn Clock, timeout: Duration) {
        if self.leaves.is_empty() {
            return;
        }
        let sent = clock.now();
        let answers = clock.in_time(sent + timeout, engine.leave(&self.leaves)).await;
        if answers.is_some_and(|all| all.iter().all(Result::is_ok)) && clock.now().since(sent) <= PROMPT {
            self.allowance.store((2 * self.leaves.len()).clamp(BATCH_START, BATCH_MAX), Relaxed);
        }
    }
}

impl Default for Evictions {
    fn default() -> Self {
        Self { due: BTreeMap::new(), paused_until: Moment::BOOT, allowance: Arc::new(BATCH_START.into()) }
    }
}

impl Evictions {
    /// Removes a claim repeatedly, starting soon after `ended`. No caller may rely on the claim or on its minimum hold after that
    /// time. If there are too many claims, the one that would block its lock for the shortest time is forgotten.
    pub fn add(&mut self, late: LateJoin, ended: Moment) {
        self.schedule(late, ended, PAUSE_MIN);
        if self.due.len() > CLAIMS_MAX
            && let Some((&key, _)) = self.due.iter().min_by_key(|(_, late)| late.blocks_for)
        {
            self.due.remove(&key);
        }
    }

    fn schedule(&mut self, late: LateJoin, now: Moment, pause: Duration) {
        // Once the pause has grown to its maximum, a short claim would expire as soon as it is removed.
        let age_max = if late.blocks_for <= PAUSE_MAX { 4 * PAUSE_MAX } else { LATE_MAX };
        if now.since(late.since) <= age_max {
            self.due.insert((now + pause, late.claim.id), late);
        }
    }

    /// When to call [`take`](Self::take) next.
    pub fn next_due(&self) -> Moment {
        self.due.first_key_value().map_or(Moment::NEVER, |((at, _), _)| self.paused_until.max(*at))
    }

    /// Returns up to `most` removals, if any are due.
    pub fn take(&mut self, now: Moment, most: usize) -> Option<EvictionBatch> {
        if now < self.next_due() {
            return None;
        }
        self.paused_until = now + PAUSE_MIN;
        let (mut leaves, most) = (Vec::new(), most.min(self.allowance.swap(1, Relaxed)));
        while leaves.len() < most
            && let Some(entry) = self.due.first_entry().filter(|entry| entry.key().0 <= now)
        {
            let late = entry.remove();
            leaves.push(Leave { claim: late.claim.clone(), manner: Manner::Evict });
            let pause = (now.since(late.since) / 4).clamp(PAUSE_MIN, PAUSE_MAX);
            self.schedule(late, now, pause);
        }
        Some(EvictionBatch { leaves, allowance: Arc::clone(&self.allowance) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn late(id: u128, seconds: u64) -> LateJoin {
        let claim = ClaimRef { name: Name::new("m").unwrap(), id: ClaimId(id) };
        LateJoin { claim, since: Moment::BOOT, blocks_for: Duration::from_secs(seconds) }
    }

    /// Every batch with its time, until none is due any more.
    fn batches(mut evictions: Evictions) -> Vec<(Moment, Vec<Leave>)> {
        let next = || {
            let at = Some(evictions.next_due()).filter(|at| *at != Moment::NEVER)?;
            Some((at, evictions.take(at, usize::MAX)?.leaves))
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn a_claim_is_removed_until_its_request_can_no_longer_arrive() {
        let mut evictions = Evictions::default();
        evictions.add(late(1, 60), Moment::BOOT);
        let times: Vec<_> = batches(evictions).into_iter().map(|(at, _)| at.since(Moment::BOOT)).collect();
        assert_eq!((times[0], times.len()), (PAUSE_MIN, 48));
        assert!(times.windows(2).all(|pair| pair[1] - pair[0] <= PAUSE_MAX));
        assert!(times[46] <= LATE_MAX && times[47] > LATE_MAX);
    }

    #[test]
    fn a_claim_that_ends_long_after_its_request_is_not_removed() {
        let mut evictions = Evictions::default();
        evictions.add(late(1, 60), Moment::BOOT + LATE_MAX * 2);
        assert_eq!(evictions.next_due(), Moment::NEVER);
    }

    #[test]
    fn many_claims_are_paced_and_do_not_displace_a_long_one() {
        let mut evictions = Evictions::default();
        evictions.add(late(0, 3600), Moment::BOOT);
        (1..5000).for_each(|id| evictions.add(late(id, 30), Moment::BOOT));
        assert_eq!(evictions.due.len(), CLAIMS_MAX);
        let batches = batches(evictions);
        assert_eq!(batches[0].1[0].claim.id, ClaimId(0));
        assert!(batches[1..].iter().all(|(_, leaves)| leaves.len() == 1), "no batch is answered");
        assert!(batches.windows(2).all(|pair| pair[1].0.since(pair[0].0) >= PAUSE_MIN));
    }
}
