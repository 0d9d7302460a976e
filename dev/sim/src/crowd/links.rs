//! The sweep's other dimension: the server is idle, but its answers become slow. Holding a caller back then does not help.
//!
//! Callers lock new names at a steady rate. Nearly all must get their lock, and about as fast as from a client without a budget.

use std::time::Duration;

use leasehold_core::{Client, IfFree};

use super::overload::hold_all;
use super::server::{Cost, Lag};
use super::stage::{NO_BUDGET, Stage};
use super::tests::{Results, SECOND, calls};
use crate::dice::Dice;
use crate::sample::sample;

pub(super) const IDLE: Cost = Cost { base: Duration::from_micros(10), per_row: Duration::ZERO };
pub(super) const MS: Duration = Duration::from_millis(1);

/// Why answers are slow. Times are in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) enum Link {
    /// Each answer takes this long.
    Delay(u32),
    /// Each takes a random time up to this.
    Jitter(u32),
    /// Joins take this long, and releases are fast.
    SlowCommits(u32),
    /// One shard of ten takes this long.
    SlowShard(u32),
    /// The client's runtime stalls for this long, and then runs for less than a round trip.
    StalledRuntime(u32),
}

pub(super) const FAST: Link = Link::Delay(0);

impl Link {
    pub(super) fn run_for(self, stage: &Stage, span: Duration) {
        let mut lag = Lag::default();
        match self {
            Self::Delay(ms) => lag.all = ms * MS,
            Self::Jitter(ms) => lag.jitter = ms * MS,
            Self::SlowCommits(ms) => lag.commit = ms * MS,
            Self::SlowShard(ms) => lag.shard = ms * MS,
            Self::StalledRuntime(_) => lag.all = 3 * MS,
        }
        stage.server.set_lag(lag);
        let Self::StalledRuntime(ms) = self else { return stage.run_for(span) };
        for _ in 0..span.as_millis() as u32 / ms {
            stage.executor.pause(0);
            stage.run_for(ms * MS);
            stage.executor.resume(0);
            stage.run_for(3 * MS);
        }
    }
}

/// Starts calls at this rate for `span`, at random intervals. Each result is the wait of a call, if it got its lock.
pub(super) fn arrive(
    stage: &Stage,
    client: &Client,
    rate: u64,
    timeout: Duration,
    span: Duration,
) -> Results<Option<Duration>> {
    let (results, mut dice, mut at) =
        (Results::new(), Dice::new(timeout.as_millis() as u64, rate), client.clock().now());
    for _ in 0..rate * span.as_secs() {
        at = at + Duration::from_nanos(dice.below(2_000_000_000 / rate));
        let (client, name) = (client.clone(), dice.below(u64::MAX).to_string());
        results.spawn(stage, async move {
            client.clock().sleep_until(at).await;
            let guard = client.mutex(&name).unwrap().lock_within(timeout).await.if_free().ok()??;
            let waited = client.clock().now().since(at);
            guard.release().await.ok().map(|()| waited)
        });
    }
    results
}

/// The share of the calls that got their lock, and their median wait.
pub(super) fn summary(results: &Results<Option<Duration>>) -> (f64, Duration) {
    let all = results.take();
    let mut waits: Vec<_> = all.iter().copied().flatten().collect();
    waits.sort();
    (waits.len() as f64 / all.len() as f64, waits.get(waits.len() / 2).copied().unwrap_or_default())
}

/// Runs each course of links at each rate, with a timeout of a second. The first link lasts for a second, and the others for `span`.
#[expect(clippy::print_stdout)]
fn sweep(courses: &[&[Link]], rates: &[u64], span: Duration) {
    let mut failed = Vec::new();
    for (&links, &rate) in sample(courses, 2).flat_map(|links| rates.iter().map(move |rate| (links, rate))) {
        let [(share, wait), (_, best_wait)] = [0, NO_BUDGET].map(|min_in_flight| {
            let mut stage = Stage::new(0, IDLE, 16);
            stage.server.set_min_in_flight(min_in_flight);
            let results =
                arrive(&stage, &stage.client(), rate, SECOND, SECOND + span * (links.len() as u32 - 1));
            links[0].run_for(&stage, SECOND);
            links[1..].iter().for_each(|link| link.run_for(&stage, span));
            stage.run_for(3 * SECOND);
            summary(&results)
        });
        println!("{rate}/s on {links:?}: {share:.3} granted, median {wait:.0?} against {best_wait:.0?}");
        if share < 0.99 || wait > best_wait * 3 / 2 + MS {
            failed.push((links, rate));
        }
    }
    assert!(failed.is_empty(), "{failed:?}");
}

const COURSES: &[&[Link]] = &[
    &[FAST, Link::Delay(80)],
    &[FAST, Link::Delay(700)],
    &[FAST, Link::Delay(400), FAST, Link::Delay(400)],
    &[FAST, Link::Delay(20), Link::Delay(100), Link::Delay(400)],
    &[FAST, Link::Jitter(40)],
    &[FAST, Link::Jitter(400)],
    &[FAST, Link::SlowCommits(30)],
    &[FAST, Link::SlowCommits(600)],
    &[FAST, Link::SlowShard(400)],
    &[FAST, Link::SlowShard(900)],
    &[FAST, Link::StalledRuntime(100)],
    &[Link::Delay(200), Link::Delay(200)],
];

#[test]
fn slow_answers_of_an_idle_server_fail_no_free_lock() {
    sweep(COURSES, &[300], 3 * SECOND);
}

#[test]
#[ignore = "long: minutes of simulated load"]
fn from_thirty_to_three_thousand_calls_a_second() {
    sweep(COURSES, &[30, 1000, 3000], 4 * SECOND);
}

#[test]
fn callers_whose_timeout_is_too_short_for_the_link_do_not_harm_the_others() {
    for hopeless in sample([100, 300, 900], 1) {
        let stage = Stage::new(0, IDLE, 16);
        let client = stage.client();
        arrive(&stage, &client, hopeless, 50 * MS, 5 * SECOND);
        let patient = arrive(&stage, &client, 300, SECOND, 5 * SECOND);
        FAST.run_for(&stage, SECOND);
        Link::Delay(100).run_for(&stage, 6 * SECOND);
        let (share, _) = summary(&patient);
        assert!(share >= 0.99, "{share} beside {hopeless} calls a second");
    }
}

#[test]
fn callers_that_time_out_on_held_locks_do_not_harm_the_others() {
    let stage = Stage::new(0, IDLE, 16);
    let (_guards, client) = (hold_all(&stage, 100), stage.client());
    calls((&stage, &client), (500, Duration::ZERO), async |client, nth| {
        client.clock().sleep_until(client.clock().now() + 2 * MS * nth as u32).await;
        for _ in 0..8 {
            drop(client.mutex(&(nth % 100).to_string()).unwrap().lock_within(SECOND).await.if_free());
        }
    });
    let free = arrive(&stage, &client, 200, SECOND, 8 * SECOND);
    FAST.run_for(&stage, SECOND);
    Link::Delay(200).run_for(&stage, 9 * SECOND);
    let (share, _) = summary(&free);
    assert!(share >= 0.99, "{share}");
}

#[test]
fn a_short_lease_neither_is_lost_nor_throttles_a_slow_link() {
    let stage = Stage::new(0, IDLE, 16);
    let client = stage.client();
    let held = calls((&stage, &client), (1, SECOND), async |client, _| {
        client.mutex("held").unwrap().ttl(2 * SECOND).lock().await.unwrap()
    });
    let free = arrive(&stage, &client, 300, SECOND, 5 * SECOND);
    FAST.run_for(&stage, 2 * SECOND);
    Link::Delay(400).run_for(&stage, 5 * SECOND);
    let (share, _) = summary(&free);
    assert!(share >= 0.99 && held[0].is_valid(), "{share}");
}

#[test]
fn a_link_that_takes_a_third_of_a_lease_fails_no_free_lock() {
    for (ttl, ms, rate) in [(SECOND, 330, 100), (30 * SECOND, 1600, 30)] {
        let stage = Stage::new(0, IDLE, 16);
        let client = stage.client();
        let held = calls((&stage, &client), (1, SECOND), move |client, _| async move {
            client.mutex("held").unwrap().ttl(ttl).lock().await.unwrap()
        });
        let free = arrive(&stage, &client, rate, 10 * SECOND, 15 * SECOND);
        FAST.run_for(&stage, 2 * SECOND);
        Link::Delay(ms).run_for(&stage, 25 * SECOND);
        let (share, _) = summary(&free);
        assert!(share >= 0.99 && held[0].is_valid(), "{share} at {ms} ms");
    }
}

#[test]
fn a_renewed_lease_does_not_throttle_the_burst_of_an_idle_client() {
    let stage = Stage::new(0, IDLE, 16);
    let client = stage.client();
    Link::Delay(200).run_for(&stage, Duration::ZERO);
    let _held = calls((&stage, &client), (1, 2 * SECOND), async |client, _| {
        client.mutex("held").unwrap().ttl(3 * SECOND).lock().await.unwrap()
    });
    let burst = calls((&stage, &client), (300, 2 * SECOND), async |client, nth| {
        client.mutex(&nth.to_string())?.lock_within(SECOND).await.if_free()
    });
    assert_eq!(burst.iter().flatten().flatten().count(), 300);
}

/// On a slower link, MariaDB's first answers take one round trip, and the next ones wait for earlier batches.
#[test]
fn a_delay_that_builds_up_within_a_few_round_trips_fails_no_free_lock() {
    for step in [40 * MS, 80 * MS, 160 * MS] {
        let stage = Stage::new(0, IDLE, 16);
        let free = arrive(&stage, &stage.client(), 300, SECOND, 5 * SECOND);
        FAST.run_for(&stage, 2 * SECOND);
        [80, 240, 400].into_iter().for_each(|ms| Link::Delay(ms).run_for(&stage, step));
        stage.run_for(5 * SECOND);
        let (share, _) = summary(&free);
        assert!(share >= 0.99, "{share} with steps of {step:?}");
    }
}

#[test]
fn a_slow_or_silent_server_is_not_called_overloaded() {
    for ms in [400, 60_000] {
        let stage = Stage::new(0, IDLE, 16);
        Link::Delay(ms).run_for(&stage, Duration::ZERO);
        let errors = calls((&stage, &stage.client()), (2000, 2 * SECOND), async |client, nth| {
            client
                .mutex(&nth.to_string())
                .unwrap()
                .lock_within(SECOND)
                .await
                .if_free()
                .err()
                .map(|error| error.to_string())
        });
        let says = |word| errors.iter().flatten().any(|error| error.contains(word));
        assert!(says("held back") && !says("overloaded"), "at {ms} ms");
    }
}

/// As in a failover to another region: first the answers miss every timeout, and then they are only slow.
#[test]
fn the_budget_recovers_on_a_link_that_stays_slow() {
    for (ms, recovery) in sample([(80, 3 * SECOND), (400, 8 * SECOND)], 1) {
        let stage = Stage::new(0, IDLE, 16);
        let results = arrive(&stage, &stage.client(), 300, SECOND, 9 * SECOND + recovery);
        FAST.run_for(&stage, SECOND);
        Link::Delay(1200).run_for(&stage, 6 * SECOND);
        Link::Delay(ms).run_for(&stage, recovery);
        results.take();
        stage.run_for(4 * SECOND);
        let (share, _) = summary(&results);
        assert!(share >= 0.99, "{share} at {ms} ms");
    }
}
