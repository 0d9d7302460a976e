//! Extended maximum holds and limited terms, on a manual clock.

use std::time::Duration;

use futures_util::FutureExt;
use leasehold_core::observe::What;
use leasehold_core::{Campaign, ErrorKind, Lease, Query, Result, Role, Term};

use super::support::{TTL, World};

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(100);

/// Lets the time pass in steps, and the other tasks run.
pub(super) async fn pass(world: &World, span: Duration) {
    for _ in 0..span.as_millis() / STEP.as_millis() {
        world.advance(STEP);
        settle().await;
    }
}

/// Lets the background tasks do what is due.
async fn settle() {
    for _ in 0..8 {
        tokio::task::yield_now().await;
    }
}

fn is_lost(result: Result<()>) -> bool {
    result.is_err_and(|error| error.kind() == ErrorKind::Lost)
}

#[tokio::test]
async fn a_hold_lasts_while_it_is_extended_and_ends_after_that() {
    for most in [TTL / 6, TTL * 2] {
        let world = World::new();
        let mutex = world.client.mutex("m").unwrap().at_most(most).lock().await.unwrap();
        let all = world.client.all(["a", "b"]).unwrap().at_most(most).lock().await.unwrap();
        let node =
            world.client.hierarchy("w").unwrap().node("w/eu").unwrap().at_most(most).lock().await.unwrap();
        for round in [STEP, most / 2, most - 3 * STEP, most - 3 * STEP] {
            pass(&world, round).await;
            let deadline = mutex.deadline();
            mutex.extend(most).and(all.extend(most)).and(node.extend(most)).unwrap();
            mutex.extend(Duration::ZERO).unwrap();
            assert_eq!(mutex.deadline(), deadline);
        }
        pass(&world, most - STEP).await;
        assert!(mutex.is_valid() && all.is_valid() && node.is_valid());
        world.advance(STEP);
        assert!([mutex.extend(most), all.extend(most), node.extend(most)].into_iter().all(is_lost));
        assert!(mutex.check().unwrap_err().to_string().contains("at-most"));
        world.expect_queues(&[]).await;
    }
}

#[tokio::test]
async fn frequent_extensions_cause_no_more_renewals_and_set_no_limit() {
    let world = World::new();
    let limited = world.client.mutex("a").unwrap().at_most(TTL).lock().await.unwrap();
    let plain = world.client.mutex("b").unwrap().lock().await.unwrap();
    plain.extend(STEP).unwrap();
    for _ in 0..600 {
        pass(&world, STEP).await;
        limited.extend(TTL).unwrap();
    }
    assert!(plain.is_valid() && world.count(|what| matches!(what, What::Renewed { .. })) <= 16);
    limited.extend(Duration::MAX).unwrap();
}

#[tokio::test]
async fn a_maximum_hold_caps_the_ttl_of_several_names() {
    let world = World::new();
    let _short = world.client.all(["a", "b"]).unwrap().at_most(SECOND).lock().await.unwrap();
    let _long = world.client.all(["c"]).unwrap().at_most(TTL * 2).lock().await.unwrap();
    let page = world.client.inspect(Query { limit: 9, ..Query::default() }).await.unwrap();
    assert_eq!(
        page.queues.iter().map(|queue| queue.claims[0].ttl_left).collect::<Vec<_>>(),
        [SECOND, SECOND, TTL]
    );
}

#[tokio::test]
async fn an_at_most_hold_begins_when_all_are_held() {
    let world = World::new();
    let all = world.client.all(["a", "b"]).unwrap().at_most(SECOND);
    let theirs = world.client.mutex("b").unwrap().lock().await.unwrap();
    let ours = tokio::spawn(async move { all.lock().await });
    pass(&world, 3 * SECOND).await;
    theirs.release().await.unwrap();
    let guards = ours.await.unwrap().unwrap();
    pass(&world, SECOND - STEP).await;
    assert!(guards.is_valid() && world.count(|what| matches!(what, What::Lost { .. })) == 0);
    world.advance(STEP);
    assert!(!guards.is_valid());
}

async fn lead(world: &World, most: Duration) -> (Campaign, Term) {
    let campaign = world.client.election("e").unwrap().at_most(most).campaign("a").unwrap();
    let term = campaign.elected().await.unwrap();
    (campaign, term)
}

#[tokio::test]
async fn a_term_ends_at_its_limit_and_its_grace_period_follows() {
    for most in [2 * SECOND, TTL, TTL * 2] {
        let world = World::new();
        let (campaign, term) = lead(&world, most).await;
        for round in [STEP, most / 2, most - 3 * STEP, most - 3 * STEP] {
            pass(&world, round).await;
            term.extend(most).unwrap();
        }
        pass(&world, most - STEP).await;
        // A short extension must not wait for the usual renewal either.
        term.extend(SECOND).unwrap();
        // If a renewal has just been sent, the next is due after a third of the remaining step. A whole step would jump past it and
        // past the end of the term.
        for _ in 0..2 {
            settle().await;
            world.advance(STEP / 2);
        }
        settle().await;
        pass(&world, SECOND - 2 * STEP).await;
        assert!(term.is_current(), "{most:?}");
        world.advance(STEP);
        let standby = world.client.election("e").unwrap().campaign("b").unwrap();
        for span in [Duration::ZERO, TTL / 4 - STEP] {
            pass(&world, span).await;
            assert!(term.is_valid() && is_lost(term.extend(most)) && is_lost(Lease::extend(&term, most)));
            assert!(matches!(standby.role(), Role::Candidate(_)));
        }
        pass(&world, SECOND).await;
        assert!(matches!(standby.role(), Role::Leader(_)));
        drop(standby);
        pass(&world, TTL).await;
        assert!(matches!(campaign.role(), Role::Follower(None)), "the hung leader has stood again");
    }
}

/// The program asks before or after the campaign's task has noticed the end.
#[tokio::test]
async fn a_limited_campaign_stands_again_when_the_program_asks() {
    for delay in [Duration::ZERO, SECOND] {
        for (calls, leads) in
            [("stand", true), ("elected", true), ("resign stand", true), ("resign elected", false)]
        {
            let world = World::new();
            let (campaign, term) = lead(&world, TTL).await;
            world.advance(TTL);
            pass(&world, delay).await;
            for call in calls.split(' ') {
                match call {
                    "stand" => campaign.stand(),
                    "resign" => campaign.resign().await.unwrap(),
                    _ => assert!(campaign.elected().now_or_never().is_none()),
                }
            }
            pass(&world, SECOND).await;
            assert_eq!(campaign.role().term() > Some(term.token()), leads, "{calls} after {delay:?}");
        }
    }
}

#[tokio::test]
async fn requests_during_a_term_do_not_make_its_deposed_leader_stand() {
    let world = World::new();
    let (campaign, term) = lead(&world, TTL * 9).await;
    campaign.stand();
    campaign.elected().await.unwrap();
    pass(&world, STEP).await;
    world.evict(&term).await;
    pass(&world, TTL).await;
    assert!(matches!(campaign.role(), Role::Follower(None)));
    assert!(world.client.election("e").unwrap().at_most(Duration::ZERO).campaign("a").is_err());
}
