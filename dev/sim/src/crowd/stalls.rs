//! Links on which an answer needs most of the callers' timeout. A client must recover from a stall of an idle server, but must not
//! mistake the queue of an overloaded one for such a link.

use std::time::Duration;

use leasehold_core::{Client, IfFree};

use super::batches::Batches::{self, Lanes, Shared, Unbatched};
use super::links::{IDLE, Link, MS, summary};
use super::server::{Cost, Lag};
use super::stage::Stage;
use super::tests::{Results, SECOND};
use crate::dice::Dice;
use crate::sample::sample;

const TIMEOUT: Duration = Duration::from_millis(500);

type Waits = Results<Option<Duration>>;

/// Starts callers that lock a new name, release it, and pause for up to 200 ms.
fn call(stage: &Stage, clients: &[Client], callers: u64, timeout: Duration, waits: &Waits) {
    for (caller, client) in (0..callers).zip(clients.iter().cycle()) {
        let (client, waits, mut dice) =
            (client.clone(), waits.clone(), Dice::new(caller, stage.executor.now()));
        stage.spawn(async move {
            loop {
                let (name, began) = (dice.below(u64::MAX).to_string(), client.clock().now());
                let guard = client.mutex(&name).unwrap().lock_within(timeout).await.if_free().ok().flatten();
                waits.push(guard.as_ref().map(|_| client.clock().now().since(began)));
                if let Some(guard) = guard {
                    drop(guard.release().await);
                }
                client.clock().sleep_until(client.clock().now() + dice.span(MS, 200 * MS)).await;
            }
        });
    }
}

/// The share of the calls that get their lock, from five seconds after a stall.
fn share_after(stall: Duration, stage: &Stage, waits: &Waits) -> f64 {
    stage.server.stall(stall);
    stage.run_for(stall + 5 * SECOND);
    waits.take();
    stage.run_for(5 * SECOND);
    summary(waits).0
}

#[test]
fn a_client_on_a_slow_link_recovers_from_a_stall() {
    // The round trip, its jitter, the timeout and the stall are in milliseconds.
    let cases = [
        (Lanes, 200, 0, 500, 1000, 200),
        (Lanes, 200, 40, 500, 1000, 200),
        (Lanes, 200, 20, 500, 0, 200),
        (Lanes, 200, 20, 500, 300, 200),
        (Lanes, 200, 20, 500, 6000, 200),
        (Lanes, 200, 20, 500, 1000, 30),
        (Lanes, 200, 10, 500, 1000, 1000),
        (Lanes, 100, 10, 250, 1000, 200),
        (Lanes, 400, 40, 1000, 2000, 200),
        (Shared, 170, 0, 500, 1000, 200),
        (Shared, 200, 20, 500, 1000, 200),
        (Shared, 200, 0, 500, 20_000, 200),
        (Unbatched, 300, 0, 500, 1000, 200),
        (Unbatched, 300, 150, 500, 1000, 200),
        (Unbatched, 400, 0, 500, 1000, 200),
    ];
    let share = |(batches, delay, jitter, timeout, stall, callers): (Batches, u32, u32, u32, u32, u64)| {
        let (stage, waits) = (Stage::new(0, IDLE, 16), Results::new());
        stage.server.set_lag(Lag { all: delay * MS, jitter: jitter * MS, ..Lag::default() });
        call(&stage, &[batches.client(&stage)], callers, timeout * MS, &waits);
        stage.run_for(2 * SECOND);
        share_after(stall * MS, &stage, &waits)
    };
    let failed: Vec<_> =
        sample(cases, 1).map(|case| (case, share(case))).filter(|(_, share)| *share < 0.99).collect();
    assert_eq!(failed, []);
}

/// The second case is a documented limit, whose remedy is the third.
#[test]
fn a_link_that_has_only_just_become_slow_needs_a_floor() {
    for (seconds, min_in_flight, recovers) in sample([(300, 0, true), (2, 0, false), (2, 60, true)], 1) {
        let (mut stage, waits) = (Stage::new(0, IDLE, 16), Results::new());
        stage.server.set_min_in_flight(min_in_flight);
        call(&stage, &[stage.client()], 30, TIMEOUT, &waits);
        Link::Delay(20).run_for(&stage, SECOND);
        Link::Delay(400).run_for(&stage, seconds * SECOND);
        let share = share_after(SECOND, &stage, &waits);
        assert_eq!(share >= 0.99, recovers, "{share} after {seconds} s with a floor of {min_in_flight}");
    }
}

/// The server can grant 125 locks a second. Four clients start two seconds after two others, so their first answers are slow.
#[test]
fn an_overloaded_server_keeps_granting_to_distant_and_to_new_clients() {
    for (batches, delay, least) in
        sample([(Unbatched, 1, 85), (Unbatched, 200, 85), (Lanes, 1, 60), (Lanes, 150, 60)], 1)
    {
        let (stage, waits) =
            (Stage::new(0, Cost { base: 4 * MS, per_row: Duration::ZERO }, 16), Results::new());
        stage.server.set_lag(Lag { all: delay * MS, jitter: 30 * MS, ..Lag::default() });
        for (clients, callers, seconds) in [(2, 120, 2), (4, 180, 10)] {
            let clients: Vec<_> = (0..clients).map(|_| batches.client(&stage)).collect();
            call(&stage, &clients, callers, TIMEOUT, &waits);
            stage.run_for(seconds * SECOND);
        }
        waits.take();
        stage.run_for(20 * SECOND);
        let grants = waits.take().iter().flatten().count() / 20;
        assert!(grants >= least, "{grants} grants a second at {delay} ms with {batches:?}");
    }
}
