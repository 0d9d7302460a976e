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

/// How long a request may be on its way. By default, Linux retransmits for a little over 15 minutes.
pub const LATE_MAX: Duration = Duration::from_secs(16 * 60);
/// The pause between two removals of a claim is a quarter of its request's age, within these bounds. They also bound the pause
/// between two batches.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// After a batch that succeeds within this time, the next may be twice as large, and follows after `PAUSE_MIN`. After any other,
/// the next has one removal, and the pause doubles.
const PROMPT: Duration = Duration::from_millis(250);
const BATCH_MAX: usize = 64;
const CLAIMS_MAX: usize = 1024;

/// Whether a copy of a claim's `join` or try may still arrive, after this answer or without one. Not part of the stable API.
pub fn may_join_late(resent: bool, answer: Option<&Result<Standing>>) -> bool {
    resent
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

impl LateJoin {
    /// Until when an arrival of the request must be followed by a removal. A short claim needs none once the pauses are as long
    /// as its TTL.
    fn watched_until(&self) -> Moment {
        self.since + if self.blocks_for <= PAUSE_MAX { 4 * PAUSE_MAX } else { LATE_MAX }
    }
}

/// The schedule of the removals. It does no I/O and reads no clock. Not part of the stable API.
#[derive(Debug, Default)]
pub struct Evictions {
    due: BTreeMap<(Moment, ClaimId), LateJoin>,
    /// When the latest batch was taken.
    taken: Moment,
    /// The pause that preceded the latest batch.
    pause: Duration,
    /// The latest batch's size once it has succeeded promptly, and otherwise 0.
    served: Arc<AtomicUsize>,
}

/// Removals that are due. Not part of the stable API.
#[derive(Debug)]
pub struct EvictionBatch {
    /// They are evictions, because a release can hand the lock to a local waiter, which is wrong if the claim has been queued again
    /// behind another holder.
    leaves: Vec<Leave>,
    served: Arc<AtomicUsize>,
}

impl EvictionBatch {
    /// Sends the removals, and waits up to `timeout`. The answers decide only the next batch's size and time, because each removal is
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
            self.served.store(self.leaves.len(), Relaxed);
        }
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
        if now <= late.watched_until() {
            self.due.insert((now + pause, late.claim.id), late);
        }
    }

    /// When to call [`take`](Self::take) next.
    pub fn next_due(&self) -> Moment {
        self.due
            .first_key_value()
            .map_or(Moment::NEVER, |((at, _), _)| (self.taken + self.next_pause()).max(*at))
    }

    fn next_pause(&self) -> Duration {
        if self.served.load(Relaxed) > 0 { PAUSE_MIN } else { (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX) }
    }

    /// Returns up to `most` removals, if any are due. An overloaded caller passes 0, and the batches then back off too.
    pub fn take(&mut self, now: Moment, most: usize) -> Option<EvictionBatch> {
        if now < self.next_due() {
            return None;
        }
        (self.taken, self.pause) = (now, self.next_pause());
        // While the batches back off, a claim's last removal may never get its turn.
        self.due.retain(|_, late| now <= late.watched_until() + 2 * PAUSE_MAX);
        let most = most.min((2 * self.served.swap(0, Relaxed)).clamp(1, BATCH_MAX));
        let mut leaves = Vec::new();
        while leaves.len() < most
            && let Some(entry) = self.due.first_entry().filter(|entry| entry.key().0 <= now)
        {
            let late = entry.remove();
            leaves.push(Leave { claim: late.claim.clone(), manner: Manner::Evict });
            let pause = (now.since(late.since) / 4).clamp(PAUSE_MIN, PAUSE_MAX);
            self.schedule(late, now, pause);
        }
        Some(EvictionBatch { leaves, served: Arc::clone(&self.served) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn late(id: u128, seconds: u64) -> LateJoin {
        let claim = ClaimRef { name: crate::Name::new("m").unwrap(), id: ClaimId(id) };
        LateJoin { claim, since: Moment::BOOT, blocks_for: Duration::from_secs(seconds) }
    }

    /// Every batch with its time, until none is due any more. Each succeeds promptly if `is_prompt` says so for its time.
    fn batches(mut evictions: Evictions, is_prompt: impl Fn(Moment) -> bool) -> Vec<(Moment, Vec<Leave>)> {
        let next = || {
            let at = Some(evictions.next_due()).filter(|at| *at != Moment::NEVER)?;
            let EvictionBatch { leaves, served } = evictions.take(at, usize::MAX)?;
            served.store(if is_prompt(at) { leaves.len() } else { 0 }, Relaxed);
            Some((at, leaves))
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn a_claim_is_removed_until_its_request_can_no_longer_arrive() {
        let mut evictions = Evictions::default();
        evictions.add(late(1, 60), Moment::BOOT);
        let times: Vec<_> =
            batches(evictions, |_| true).into_iter().map(|(at, _)| at.since(Moment::BOOT)).collect();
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
    fn batches_back_off_in_an_outage_and_grow_after_it() {
        let mut evictions = Evictions::default();
        (0..100).for_each(|id| evictions.add(late(id, 60), Moment::BOOT));
        let batches = batches(evictions, |at| at.since(Moment::BOOT) > 2 * PAUSE_MAX);
        let first =
            batches.iter().take(9).map(|(at, leaves)| (at.since(Moment::BOOT).as_secs(), leaves.len()));
        let expected = [(1, 1), (3, 1), (7, 1), (15, 1), (31, 1), (61, 1), (62, 2), (63, 4), (64, 8)];
        assert_eq!(first.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_removals_end_although_the_engine_keeps_failing() {
        let mut evictions = Evictions::default();
        (0..100).for_each(|id| evictions.add(late(id, 60), Moment::BOOT));
        let (last, _) = batches(evictions, |_| false).pop().unwrap();
        assert!(last.since(Moment::BOOT) <= LATE_MAX + 3 * PAUSE_MAX);
    }

    #[test]
    fn many_claims_are_paced_and_do_not_displace_a_long_one() {
        let mut evictions = Evictions::default();
        evictions.add(late(0, 3600), Moment::BOOT);
        (1..5000).for_each(|id| evictions.add(late(id, 30), Moment::BOOT));
        assert_eq!(evictions.due.len(), CLAIMS_MAX);
        let batches = batches(evictions, |_| true);
        assert_eq!(batches[0].1[0].claim.id, ClaimId(0));
        assert_eq!(batches.iter().map(|(_, leaves)| leaves.len()).max(), Some(BATCH_MAX));
        assert!(batches.windows(2).all(|pair| pair[1].0.since(pair[0].0) >= PAUSE_MIN));
    }
}
