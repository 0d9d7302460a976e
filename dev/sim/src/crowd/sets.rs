//! `all` on a slow link and under contention, beside callers that lock one name at a time.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::observe::{Event, Observer, What};
use leasehold_core::{Client, ErrorKind, Guard, IfFree, Name, Query};

use super::links::MS;
use super::server::{Cost, Lag};
use super::stage::Stage;
use super::tests::{Results, SECOND, calls};
use crate::dice::Dice;
use crate::sample::sample;

const IDLE: Cost = Cost { base: Duration::from_micros(10), per_row: Duration::ZERO };
const TRIP: Duration = Duration::from_millis(20);

fn distant(seed: u64, jitter: Duration) -> Stage {
    let stage = Stage::new(seed, IDLE, 16);
    stage.server.set_lag(Lag { all: TRIP, jitter, ..Lag::default() });
    stage
}

fn names(count: usize) -> Vec<String> {
    (0..count).map(|nth| format!("{nth:05}")).collect()
}

fn queue_lengths(stage: &Stage, count: usize) -> Vec<usize> {
    names(count).iter().map(|name| stage.server.queue_length(&Name::new(name).unwrap())).collect()
}

fn hold(stage: &Stage, name: &'static str) -> Vec<Guard> {
    calls((stage, &stage.client()), (1, SECOND), |client, _| async move {
        client.mutex(name).unwrap().lock().await.unwrap()
    })
}

/// The round trips that this many free locks take.
fn trips(stage: &Stage, client: &Client, count: usize) -> u32 {
    calls((stage, client), (1, 5 * SECOND), |client, _| async move {
        let began = client.clock().now();
        let _guards = client.all(names(count)).unwrap().lock().await.unwrap();
        client.clock().now().since(began).div_duration_f64(TRIP) as u32
    })[0]
}

/// Starts four tasks that lock carts of up to `size` items of `stock` in a loop. Returns the number of carts of each.
fn shop(
    stage: &Stage,
    client: &Client,
    seed: u64,
    (size, stock): (usize, u64),
    uses_all: bool,
) -> [Arc<AtomicU32>; 4] {
    std::array::from_fn(|task| {
        let (client, count) = (client.clone(), Arc::<AtomicU32>::default());
        let (mut dice, carts) = (Dice::new(seed, task as u64), Arc::clone(&count));
        stage.spawn(async move {
            loop {
                let mut cart: Vec<_> = (0..size).map(|_| format!("item/{}", dice.below(stock))).collect();
                cart.sort();
                cart.dedup();
                let mut guards = Vec::new();
                if uses_all {
                    guards.extend(client.all(&cart).unwrap().lock().await.unwrap());
                }
                for name in &cart[guards.len()..] {
                    guards.push(client.mutex(name).unwrap().lock().await.unwrap());
                }
                join_all(guards.into_iter().map(Guard::release)).await;
                carts.fetch_add(1, Relaxed);
            }
        });
        count
    })
}

#[test]
fn free_locks_are_taken_together() {
    let stage = distant(0, Duration::ZERO);
    assert_eq!([1, 2, 20, 100].map(|count| trips(&stage, &stage.client(), count)), [1, 2, 2, 3]);
}

#[test]
fn a_large_free_set_stays_fast_beside_contended_carts_of_its_client() {
    let stage = distant(0, Duration::ZERO);
    let client = stage.client();
    (0..4).for_each(|seed| drop(shop(&stage, &client, seed, (5, 40), true)));
    stage.run_for(10 * SECOND);
    let trips = trips(&stage, &client, 100);
    assert!(trips <= 25, "{trips}");
}

#[test]
fn a_call_that_waits_keeps_only_the_earlier_locks_and_reports_no_timeout() {
    #[derive(Debug)]
    struct NoTimeouts;

    impl Observer for NoTimeouts {
        fn observe(&self, event: &Event<'_>) {
            assert!(!matches!(event.what, What::TimedOut { .. }), "{event:?}");
        }
    }

    // With jitter, some of the later tries are unanswered when the refusal arrives.
    for (jitter, queues_tries) in [(Duration::ZERO, false), (5 * TRIP, false), (5 * TRIP, true)] {
        let (mut stage, results) = (distant(0, jitter), Results::new());
        stage.server.queues_tries = queues_tries;
        let theirs = hold(&stage, "00002");
        let client = stage.start(Client::builder(stage.server.clone()).observer(Arc::new(NoTimeouts)));
        results.spawn(&stage, async move { client.all(names(9)).unwrap().lock().await.unwrap() });
        stage.run_for(SECOND);
        assert_eq!(queue_lengths(&stage, 9), [1, 1, 2, 0, 0, 0, 0, 0, 0]);
        drop(theirs);
        stage.run_for(SECOND);
        assert!(results.take()[0].is_valid());
    }
}

#[test]
fn a_timeout_is_called_busy_only_if_a_lock_was_taken() {
    for (busy, ms) in [("other", 70), ("00002", 50), ("00002", 500)] {
        let stage = distant(0, Duration::ZERO);
        let _theirs = hold(&stage, busy);
        let errors = calls((&stage, &stage.client()), (1, 2 * SECOND), |client, _| async move {
            client.all(names(500)).unwrap().lock_within(Duration::from_millis(ms)).await.unwrap_err()
        });
        let (kind, words) = match busy {
            "other" => (ErrorKind::Unavailable, "of 500 locks"),
            _ => (ErrorKind::Busy, "495 more"),
        };
        assert!(errors[0].kind() == kind && errors[0].to_string().contains(words), "{errors:?}");
        assert_eq!(queue_lengths(&stage, 500).iter().sum::<usize>(), usize::from(busy != "other"));
    }
}

#[test]
fn a_try_stops_at_the_first_busy_lock() {
    let stage = distant(0, Duration::ZERO);
    let (_theirs, before) = (hold(&stage, "00001"), stage.server.requests());
    let is_busy = calls((&stage, &stage.client()), (1, SECOND), async |client, _| {
        client.all(names(9)).unwrap().try_lock().await.if_free().unwrap().is_none()
    });
    assert_eq!((is_busy[0], stage.server.requests() - before), (true, 3));
}

#[test]
fn one_of_two_identical_calls_wins() {
    for (seed, timeout) in (0..20).zip([Duration::ZERO, SECOND].into_iter().cycle()) {
        let (stage, results) = (distant(seed, seed as u32 * TRIP / 10), Results::new());
        for client in [stage.client(), stage.client()] {
            results.spawn(&stage, async move {
                client.all(names(9)).unwrap().lock_within(timeout).await.if_free()
            });
        }
        stage.run_for(2 * SECOND);
        assert_eq!(results.take().into_iter().filter_map(Result::unwrap).count(), 1, "seed {seed}");
    }
}

#[test]
fn overlapping_sets_make_progress_beside_released_clients() {
    for seed in sample(0..8, 1) {
        let stage = distant(seed, 2 * TRIP);
        let start = |nth| shop(&stage, &stage.client(), 3 * seed + nth, (5, 6 + 4 * seed), nth > 0);
        let counts: Vec<_> = (0..3).flat_map(start).collect();
        for _ in 0..3 {
            stage.run_for(10 * SECOND);
            assert!(counts.iter().all(|count| count.swap(0, Relaxed) > 0), "seed {seed}");
        }
    }
}

/// The server is the bottleneck, so every withdrawn claim costs grants.
#[test]
#[expect(clippy::print_stdout)]
fn contended_carts_keep_their_rate() {
    let ratios = sample([(3, 10), (5, 20), (5, 200), (20, 100), (20, 2000)], 1).map(|carts| {
        let [together, singly] = [true, false].map(|uses_all| {
            let stage = Stage::new(0, Cost { base: Duration::from_micros(500), ..IDLE }, 16);
            let counts: Vec<_> =
                (0..3).flat_map(|seed| shop(&stage, &stage.client(), seed, carts, uses_all)).collect();
            stage.run_for(10 * SECOND);
            f64::from(counts.iter().map(|count| count.load(Relaxed)).sum::<u32>())
        });
        together / singly
    });
    let ratios: Vec<_> = ratios.collect();
    println!("{ratios:.2?}");
    assert!(ratios.iter().all(|ratio| *ratio >= 0.9));
}

/// Locks `count` free names with a maximum hold of a second. Returns whether they were still valid after half a second of work.
fn works_within_a_short_limit(stage: &Stage, count: usize, timeout: Duration) -> bool {
    let results = calls((stage, &stage.client()), (1, 20 * SECOND), |client, _| async move {
        let guards = client.all(names(count)).unwrap().at_most(SECOND).lock_within(timeout).await.if_free();
        client.clock().sleep_until(client.clock().now() + SECOND / 2).await;
        guards.is_ok_and(|guards| guards.is_some_and(|guards| guards.is_valid()))
    });
    results == [true]
}

/// The server can renew 2,000 claims a second, and leases of a second need three renewals each.
#[test]
fn a_short_maximum_hold_does_not_keep_a_large_set_from_its_free_locks() {
    let failing: Vec<_> = sample([100, 500, 700, 900, 1100, 1300, 1500, 2000, 3000], 3)
        .filter(|count| {
            let stage = Stage::new(0, Cost { base: Duration::from_micros(500), ..IDLE }, 16);
            !works_within_a_short_limit(&stage, *count, 15 * SECOND)
        })
        .collect();
    assert_eq!(failing, [0; 0]);
}

#[test]
fn a_short_maximum_hold_gets_free_locks_over_a_slow_link() {
    let mut failing = Vec::new();
    for (count, ms) in [2, 200]
        .into_iter()
        .flat_map(|count| (100..1000).step_by(100).chain([380, 390]).map(move |ms| (count, ms)))
    {
        let stage = Stage::new(0, IDLE, 16);
        stage.server.set_lag(Lag { all: Duration::from_millis(ms), ..Lag::default() });
        if !works_within_a_short_limit(&stage, count, 15 * SECOND) {
            failing.push((count, ms));
        }
    }
    assert_eq!(failing, []);
}

#[test]
fn a_try_outlasts_a_stall_that_is_longer_than_its_maximum_hold() {
    let stage = distant(0, Duration::ZERO);
    stage.server.stall(2 * SECOND);
    assert!(works_within_a_short_limit(&stage, 3, Duration::ZERO));
}

/// Each stall is longer than the maximum hold. The first comes before or after the first grant, and the second while the call waits for a
/// busy lock.
#[test]
fn the_maximum_hold_still_caps_the_ttl_after_a_wait_and_after_stalls() {
    for (stall, start) in
        [(0, 0), (3000, 0), (1200, 10), (3000, 30)].map(|(stall, start)| (stall * MS, start * MS))
    {
        let (stage, results) = (distant(0, Duration::ZERO), Results::new());
        let (theirs, client) = (hold(&stage, "00100"), stage.client());
        results.spawn(&stage, async move {
            let _guards =
                client.all(names(200)).unwrap().at_most(SECOND).lock_within(60 * SECOND).await.unwrap();
            let page = client.inspect(Query { limit: 200, ..Query::default() }).await.unwrap();
            page.queues.iter().map(|queue| queue.claims[0].ttl_left).max().unwrap()
        });
        if !start.is_zero() {
            stage.run_for(start);
        }
        for _ in 0..2 {
            stage.server.stall(stall);
            stage.run_for(stall + 3 * SECOND);
        }
        drop(theirs);
        stage.run_for(3 * SECOND);
        assert!(results.take()[0] <= SECOND, "with stalls of {stall:?} from {start:?} on");
    }
}

/// The stall ends the first round. The timeout leaves no time for a second one with the cap, which this link would also end.
#[test]
fn a_short_timeout_is_not_spent_on_a_second_round_with_the_cap() {
    let (stage, results) = (distant(0, Duration::ZERO), Results::new());
    let client = stage.client();
    results.spawn(&stage, async move {
        client.all(names(3)).unwrap().at_most(SECOND).lock_within(3200 * MS).await.is_ok()
    });
    stage.run_for(10 * MS);
    stage.server.set_lag(Lag { all: 600 * MS, ..Lag::default() });
    stage.server.stall(700 * MS);
    stage.run_for(4 * SECOND);
    assert_eq!(results.take(), [true]);
}
