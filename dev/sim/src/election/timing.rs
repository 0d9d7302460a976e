//! How soon roles change, in simulated time, when each message takes 1 ms.

use std::time::Duration;

use leasehold_core::engine::Wakeups;
use leasehold_core::{ClaimRef, Manner, Role};

use super::stage::Stage;
use crate::clock::Course;
use crate::executor::NodeId;
use crate::network::faults::{Faults, Hinting};
use crate::world::plan::Plan;

const TTL: Duration = Duration::from_secs(30);
/// A few round trips, and far less than the interval between two polls.
const AT_ONCE: Duration = Duration::from_millis(50);
const POLL: Duration = Duration::from_secs(1);
/// Nodes 0 to 2 are candidates, in this order.
const FOLLOWER: NodeId = 3;

/// Node 0 leads, and the polls of the others have slowed down to their steady rate.
fn settled(wakeups: Wakeups, seed: u64) -> Stage {
    let mut plan = Plan::draw(0);
    let (clock, delay) = (Course::new(Duration::ZERO, 0, 0), Duration::from_millis(1));
    let hinting = if wakeups == Wakeups::Push { Hinting::Held } else { Hinting::Silent };
    plan.faults = Faults { until: 0, delay: (delay, delay), timeout: POLL, hinting, ..plan.faults };
    (plan.unit, plan.clocks, plan.engine_clocks) = (TTL, vec![clock.clone(); 4], vec![clock]);
    (plan.info.wakeups, plan.info.window, plan.info.batch_max) = (wakeups, 16, 8);
    let mut stage = Stage::new(plan, seed, None);
    for node in 0..FOLLOWER {
        stage.start_candidate(node);
        stage.run_for(AT_ONCE).unwrap();
    }
    stage.start_follower(FOLLOWER);
    // Each seed is at another point between two polls.
    stage.run_for(POLL * 5 + Duration::from_millis(seed * 137)).unwrap();
    assert!(elects(&mut stage, 0, Duration::ZERO) && informs(&mut stage, &[1, 2, FOLLOWER], Duration::ZERO));
    stage
}

fn elects(stage: &mut Stage, node: NodeId, within: Duration) -> bool {
    stage.run_until(within, |stage| stage.leader().is_some_and(|(leader, _)| leader == node)).unwrap()
}

fn informs(stage: &mut Stage, nodes: &[NodeId], within: Duration) -> bool {
    let (_, term) = stage.leader().unwrap();
    stage.run_until(within, |stage| nodes.iter().all(|&node| stage.known_term(node) == Some(term))).unwrap()
}

#[test]
fn a_resignation_is_pushed_to_the_successor_and_to_followers() {
    for seed in 0..7 {
        let mut stage = settled(Wakeups::Push, seed);
        for leader in [0, 1, 2, 0] {
            let (next, last) = ((leader + 1) % 3, (leader + 2) % 3);
            stage.resign(leader);
            assert!(elects(&mut stage, next, AT_ONCE), "seed {seed}");
            assert!(informs(&mut stage, &[leader, last, FOLLOWER], AT_ONCE), "seed {seed}");
            assert!(matches!(stage.role(leader), Some(Role::Follower(_))));
            assert!(matches!(stage.role(last), Some(Role::Candidate(_))));
            stage.stand(leader);
            stage.run_for(POLL * 3 + Duration::from_millis(seed * 137)).unwrap();
        }
    }
}

#[test]
fn followers_poll_if_the_engine_cannot_push() {
    let mut stage = settled(Wakeups::Poll, 0);
    let names: Vec<_> = stage.server.page().queues.iter().map(|queue| queue.name.to_string()).collect();
    assert_eq!(names, ["e", "e#leasehold-queued"], "no lock notifies followers");
    stage.resign(0);
    assert!(elects(&mut stage, 1, POLL * 2));
    assert!(informs(&mut stage, &[0, 2, FOLLOWER], POLL + AT_ONCE));
}

#[test]
fn a_crashed_leader_is_replaced_within_its_ttl_and_followers_are_notified() {
    for seed in 0..7 {
        let mut stage = settled(Wakeups::Push, seed);
        stage.run_for(TTL * seed as u32 / 2).unwrap();
        stage.crash(0);
        assert!(elects(&mut stage, 1, TTL + AT_ONCE), "seed {seed}");
        assert!(informs(&mut stage, &[2, FOLLOWER], AT_ONCE), "seed {seed}");
    }
}

#[test]
fn a_dead_or_paused_follower_neither_delays_nor_deposes_a_leader() {
    for crash in [true, false] {
        let mut stage = settled(Wakeups::Push, 0);
        if crash {
            stage.crash(FOLLOWER)
        } else {
            stage.executor.pause(FOLLOWER)
        }
        for leader in [0, 1] {
            stage.resign(leader);
            assert!(elects(&mut stage, leader + 1, AT_ONCE));
        }
        assert!(informs(&mut stage, &[0, 1], POLL));
        stage.run_for(TTL * 3).unwrap();
        assert!(elects(&mut stage, 2, Duration::ZERO) && stage.terms.len() == 3);
    }
}

#[test]
fn an_isolated_leader_steps_down_before_its_lease_ends_and_stands_again() {
    let mut stage = settled(Wakeups::Push, 0);
    let term = stage.terms[0].1.clone();
    stage.server.cut(0, true);
    assert!(stage.run_until(TTL, |_| !term.is_current()).unwrap());
    assert!(matches!(stage.role(0), Some(Role::Follower(None))));
    assert!(term.remaining().abs_diff(TTL / 4) < AT_ONCE, "{term:?}");

    // The outage is longer than a single `lock` retries.
    assert!(elects(&mut stage, 1, TTL));
    stage.run_for(TTL * 3).unwrap();
    stage.server.cut(0, false);
    (1..3).for_each(|node| stage.resign(node));
    assert!(elects(&mut stage, 0, POLL * 5));
}

#[test]
fn a_leader_that_has_stepped_down_keeps_its_lease_but_does_not_renew_it() {
    let mut stage = settled(Wakeups::Push, 0);
    let term = stage.terms[0].1.clone();
    stage.server.cut(0, true);
    assert!(stage.run_until(TTL, |_| !term.is_current()).unwrap());
    stage.server.cut(0, false);
    stage.run_for(term.remaining() - AT_ONCE).unwrap();
    assert!(term.is_valid() && stage.leader().is_none());
    assert!(elects(&mut stage, 1, AT_ONCE * 2));
}

#[test]
fn a_revoked_leader_keeps_its_successor_waiting_until_it_resigns() {
    let mut stage = settled(Wakeups::Push, 0);
    let (term, operator) = (stage.terms[0].1.clone(), stage.client(FOLLOWER));
    let claim = ClaimRef { name: term.name().clone(), id: term.id() };
    stage.executor.spawn(FOLLOWER, async move { operator.unlock(claim, Manner::Revoke).await.unwrap() });
    assert!(stage.run_until(TTL / 2, |_| !term.is_current()).unwrap());
    assert!(!elects(&mut stage, 1, TTL / 4));
    stage.resign(0);
    assert!(elects(&mut stage, 1, AT_ONCE));
}
