//! Free locks beside busy ones in one client: orders lock new names at a steady rate, and buyers compete for a few items.

use std::time::Duration;

use leasehold_core::{Client, IfFree};

use super::links::{FAST, IDLE, Link, MS, arrive, summary};
use super::overload::hold_all;
use super::server::Cost;
use super::stage::{NO_BUDGET, Stage};
use super::tests::{Results, SECOND, calls};
use crate::dice::Dice;
use crate::sample::sample;

/// Starts buyers that lock an item, work for 5 ms, and call again. Each grant adds a result.
fn buy(
    stage: &Stage,
    clients: &[Client],
    (buyers, items): (u64, u64),
    timeout: Duration,
    grants: &Results<()>,
) {
    for (nth, client) in (0..buyers).zip(clients.iter().cycle()) {
        let (client, grants, mut dice) = (client.clone(), grants.clone(), Dice::new(nth, buyers));
        stage.spawn(async move {
            let sleep = |span| client.clock().sleep_until(client.clock().now() + span);
            loop {
                sleep(Duration::from_micros(dice.below(3000))).await;
                let item = client.mutex(&dice.below(items).to_string()).unwrap();
                if let Ok(Some(guard)) = item.lock_within(timeout).await.if_free() {
                    grants.push(());
                    sleep(5 * MS).await;
                    drop(guard.release().await);
                }
            }
        });
    }
}

/// The share of the orders that get their lock after the link has changed, and the buyers' grants.
fn on_link(link: Link, crowd: (u64, u64), timeout: Duration, min_in_flight: usize) -> (f64, usize) {
    let (mut stage, grants) = (Stage::new(0, IDLE, 16), Results::new());
    stage.server.set_min_in_flight(min_in_flight);
    let clients = [stage.client()];
    buy(&stage, &clients, crowd, timeout, &grants);
    let orders = arrive(&stage, &clients[0], 200, SECOND, 6 * SECOND);
    FAST.run_for(&stage, SECOND);
    drop((orders.take(), grants.take()));
    link.run_for(&stage, 7 * SECOND);
    (summary(&orders).0, grants.take().len())
}

#[test]
fn a_bad_link_fails_no_order_and_costs_the_buyers_little() {
    for link in sample([Link::Jitter(100), Link::Delay(250), Link::Delay(400)], 1) {
        let [(orders, grants), (_, best)] =
            [0, NO_BUDGET].map(|min_in_flight| on_link(link, (60, 20), SECOND, min_in_flight));
        assert!(orders >= 0.99, "{orders} on {link:?}");
        assert!(!matches!(link, Link::Jitter(_)) || 5 * grants >= 4 * best, "{grants} of {best} on {link:?}");
    }
}

#[test]
fn buyers_that_keep_timing_out_fail_no_order() {
    for (crowd, timeout) in sample([((400, 5), SECOND), ((100, 20), 50 * MS)], 1) {
        for link in sample([Link::Jitter(100), Link::Delay(250)], 1) {
            let (orders, _) = on_link(link, crowd, timeout, 0);
            assert!(orders >= 0.99, "{orders} beside {crowd:?} on {link:?}");
        }
    }
}

/// The server can grant up to 1,000 locks a second.
#[test]
fn grants_go_on_after_a_surge_of_buyers() {
    let cost = Cost { base: Duration::from_micros(500), per_row: Duration::from_micros(20) };
    let (stage, grants) = (Stage::new(0, cost, 16), Results::new());
    let clients = [(); 8].map(|()| stage.client());
    buy(&stage, &clients, (32, 200), 500 * MS, &grants);
    let orders = arrive(&stage, &clients[0], 50, SECOND, 8 * SECOND);
    stage.run_for(2 * SECOND);
    drop((orders.take(), grants.take()));
    buy(&stage, &clients, (1468, 200), 500 * MS, &grants);
    stage.run_for(6 * SECOND);
    let (orders, grants) = (summary(&orders).0, grants.take().len() / 6);
    assert!(orders >= 0.9 && grants >= 500, "{orders} of the orders, and {grants} grants a second");
}

/// No call is granted, but nothing is overloaded.
#[test]
fn callers_of_held_locks_are_told_busy_over_a_slow_link() {
    for is_try in [false, true] {
        let stage = Stage::new(0, IDLE, 16);
        let (_guards, client) = (hold_all(&stage, 300), stage.client());
        Link::Delay(150).run_for(&stage, Duration::ZERO);
        let are_busy = calls((&stage, &client), (600, 8 * SECOND), move |client, nth| async move {
            client.clock().sleep_until(client.clock().now() + 10 * MS * nth as u32).await;
            let mutex = client.mutex(&(nth % 300).to_string()).unwrap();
            matches!(
                if is_try {
                    mutex.try_lock().await.if_free()
                } else {
                    mutex.lock_within(SECOND).await.if_free()
                },
                Ok(None)
            )
        });
        assert_eq!(are_busy.iter().filter(|is_busy| **is_busy).count(), 600, "tries: {is_try}");
    }
}
