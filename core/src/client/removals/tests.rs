use super::table::{REPEATS_MAX, RETRIES_MAX};
use super::*;
use crate::claim::ClaimId;
use crate::engine::Left;
use crate::error::{Error, ErrorKind};
use crate::name::Name;

const SECOND: Duration = Duration::from_secs(1);

fn orphan(id: usize, ttl: u32, at_least: u32) -> Orphan {
    let claim = ClaimRef { name: Name::new("m").unwrap(), id: ClaimId(id as u128) };
    Orphan { claim, ttl: ttl * SECOND, at_least: at_least * SECOND, since: Moment::BOOT }
}

/// The time and the claims of every batch, until none is due any more. The engine answers at once, and confirms a removal if
/// `confirms` says so for its time and claim.
fn batches(queue: &Queue, confirms: impl Fn(Duration, u128) -> bool) -> Vec<(Duration, Vec<u128>)> {
    let mut table = queue.table();
    let mut pace = Pace::new(table.kind);
    let next = || {
        let now = Some(pace.not_before.max(table.next_due)).filter(|at| *at != Moment::NEVER)?;
        let (at, (keys, leaves)) = (now.since(Moment::BOOT), table.take(now, pace.size));
        let ids: Vec<_> = leaves.iter().map(|leave| leave.claim.id.0).collect();
        let down = || Error::new(ErrorKind::Unavailable, "leave", "down");
        let answers: Vec<_> =
            ids.iter().map(|id| confirms(at, *id).then_some(Left::Done).ok_or_else(down)).collect();
        pace.record(ids.len(), Some(table.settle(&keys, &answers)), now, now);
        Some((at, ids))
    };
    std::iter::from_fn(next).filter(|(_, ids)| !ids.is_empty()).collect()
}

fn retrying(orphans: impl IntoIterator<Item = Orphan>) -> Queue {
    let removals = Removals::default();
    orphans.into_iter().for_each(|orphan| drop(removals.retry(orphan, Manner::Evict)));
    removals.retries
}

fn repeating(orphans: impl IntoIterator<Item = Orphan>) -> Queue {
    let removals = Removals::default();
    orphans.into_iter().for_each(|orphan| removals.repeat(orphan, Moment::BOOT));
    removals.repeats
}

#[test]
fn retries_are_single_in_an_outage_and_catch_up_after_it() {
    let is_over = |at| at > 20 * SECOND;
    let batches = batches(&retrying((0..3000).map(|id| orphan(id, 60, 0))), |at, _| is_over(at));
    let (after, during): (Vec<_>, Vec<_>) = batches.iter().partition(|(at, _)| is_over(*at));
    assert!(during.len() < 30 && during.iter().all(|(_, ids)| ids.len() == 1));
    assert_eq!(after.iter().map(|(_, ids)| ids.len()).sum::<usize>(), 3000);
    assert!(after.iter().all(|(at, ids)| *at <= 21 * SECOND && ids.len() <= 1024));
}

#[test]
fn retries_pause_after_a_slow_batch_but_not_for_long() {
    for (took, size, next) in [(SECOND / 2, 16, SECOND), (7 * SECOND, 4, 8 * SECOND)] {
        let mut pace = Pace::new(Kind::Retry);
        pace.record(8, Some(8), Moment::BOOT, Moment::BOOT + took);
        assert_eq!((pace.size, pace.not_before), (size, Moment::BOOT + next));
    }
}

#[test]
fn a_retry_that_keeps_failing_blocks_no_other_and_ends_with_its_claim() {
    let queue = retrying([orphan(0, 60, 60), orphan(1, 30, 0), orphan(2, 30, 0)]);
    let batches = batches(&queue, |_, id| id != 0);
    assert_eq!([&batches[0].1[..], &batches[1].1, &batches[2].1], [&[0][..], &[2], &[1, 0]]);
    assert!((59 * SECOND..=60 * SECOND).contains(&batches.last().unwrap().0));
}

#[test]
fn a_full_table_drops_the_shortest_claims_first_and_a_minimum_hold_last() {
    let kept = |queue: Queue| {
        let ids: Vec<_> = queue.table().leaves().iter().map(|leave| leave.claim.id.0).collect();
        (ids.len(), [0, 1, 2, 3].map(|id| ids.contains(&id)))
    };
    let orphans = |count| {
        let first = [orphan(0, 5, 10), orphan(1, 60, 0), orphan(2, 3601, 0)];
        first.into_iter().chain((3..count).map(|id| orphan(id, 3600, 0)))
    };
    assert_eq!(kept(retrying(orphans(RETRIES_MAX))), (RETRIES_MAX, [true; 4]));
    assert_eq!(kept(retrying(orphans(RETRIES_MAX + 9))), (RETRIES_MAX, [true, false, true, true]));
    assert_eq!(kept(repeating(orphans(REPEATS_MAX + 9))), (REPEATS_MAX, [true, false, true, false]));
}

#[test]
fn a_claim_is_evicted_until_its_request_can_no_longer_arrive() {
    let times: Vec<_> =
        batches(&repeating([orphan(1, 60, 0)]), |_, _| true).into_iter().map(|(at, _)| at).collect();
    assert_eq!((times[0], times.len()), (REPEAT_PAUSE_MIN, 48));
    assert!(times.windows(2).all(|pair| pair[1] - pair[0] <= REPEAT_PAUSE_MAX));
    assert!(times[46] <= LATE_MAX && times[47] > LATE_MAX);
}

#[test]
fn a_claim_that_ends_long_after_its_request_is_not_evicted() {
    let removals = Removals::default();
    removals.repeat(orphan(1, 60, 0), Moment::BOOT + LATE_MAX * 2);
    assert_eq!(removals.repeats.table().next_due, Moment::NEVER);
}

#[test]
fn repeats_back_off_in_an_outage_and_grow_after_it() {
    let batches = batches(&repeating((0..100).map(|id| orphan(id, 60, 0))), |at, _| at > 60 * SECOND);
    let first = batches.iter().take(9).map(|(at, ids)| (at.as_secs(), ids.len()));
    let expected = [(1, 1), (3, 1), (7, 1), (15, 1), (31, 1), (61, 1), (62, 2), (63, 4), (64, 8)];
    assert_eq!(first.collect::<Vec<_>>(), expected);
}

#[test]
fn repeats_end_although_the_engine_keeps_failing() {
    let (last, _) = batches(&repeating((0..100).map(|id| orphan(id, 60, 0))), |_, _| false).pop().unwrap();
    assert!(last <= LATE_MAX + 3 * REPEAT_PAUSE_MAX);
}

#[test]
fn many_repeats_are_paced_and_do_not_displace_a_long_one() {
    let queue = repeating((0..5000).map(|id| orphan(id, if id == 0 { 3600 } else { 30 }, 0)));
    let batches = batches(&queue, |_, _| true);
    assert_eq!(batches[0].1, [0]);
    assert_eq!(batches.iter().map(|(_, ids)| ids.len()).max(), Some(64));
    assert!(batches.windows(2).all(|pair| pair[1].0 - pair[0].0 >= REPEAT_PAUSE_MIN));
}
