//! The rules that hold under any load. `admission_flaws.py` checks that they fail for a client with a deliberate flaw.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::poll_immediate;
use leasehold_core::observe::{Event, Observer, Wait};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Client, ErrorKind, Guard, IfFree, Name};

use super::ITEM;
use super::server::Cost;
use super::stage::Stage;
use super::sweep::{COST, Call, DISTINCT, TIMEOUT, start};
use super::tests::{Results, SECOND, calls};
use crate::sample::sample;

/// Another client holds the locks `0` to `count - 1`, and need not renew them.
pub(super) fn hold_all(stage: &Stage, count: usize) -> Vec<Guard> {
    let guards = calls((stage, &stage.client()), (count, 10 * SECOND), async |client, nth| {
        client.mutex(&nth.to_string()).unwrap().ttl(3600 * SECOND).lock().await.unwrap()
    });
    assert_eq!(guards.len(), count);
    guards
}

/// Whether the client gets a free lock, and inside it a second one, several times in a row.
fn takes_nested_locks(stage: &Stage, client: &Client) -> bool {
    (0..8).all(|_| {
        let taken = calls((stage, client), (1, SECOND), async |client, _| {
            let _outer = Call::Timeout.make(&client, "outer").await.ok()??;
            Call::Timeout.make(&client, "inner").await.ok()?.map(drop)
        });
        taken == [Some(())]
    })
}

#[test]
fn the_load_of_a_client_never_costs_it_a_lock() {
    let stage = &Stage::new(0, COST, 16);
    let counts = start(stage, &[stage.client()], Call::Timeout, DISTINCT, 8.0);
    stage.run_for(6 * SECOND);
    assert_eq!(counts.lock().unpoisoned().lost, 0);
}

/// The server can refresh about 800 waiters.
#[test]
fn more_waiters_than_the_server_can_refresh_block_no_free_lock_and_are_all_served() {
    const WAITERS: usize = 3000;
    let stage = &Stage::new(0, COST, 16);
    let (mut guards, client, served) = (hold_all(stage, WAITERS), stage.client(), Results::new());
    for nth in 0..WAITERS {
        let client = client.clone();
        served.spawn(stage, async move { Call::Wait.make(&client, &nth.to_string()).await.is_ok() });
    }
    stage.run_for(SECOND);
    // First while the waiters are still joining, and then long after.
    assert!(takes_nested_locks(stage, &client));
    stage.run_for(30 * SECOND);
    assert!(takes_nested_locks(stage, &client));
    // Most of these have no place in the server's queues, and none becomes free for them.
    guards.truncate(WAITERS - 100);
    stage.run_for(30 * SECOND);
    assert_eq!(served.take(), [true; 100]);
    drop(guards);
    stage.run_for(60 * SECOND);
    assert_eq!(served.take(), [true; WAITERS - 100]);
}

#[test]
fn callers_that_keep_timing_out_on_held_locks_block_no_free_lock() {
    let stage = Stage::new(0, COST, 16);
    let (_guards, client) = (hold_all(&stage, 50), stage.client());
    start(&stage, std::slice::from_ref(&client), Call::Timeout, 50, 8.0);
    stage.run_for(3 * SECOND);
    assert!(takes_nested_locks(&stage, &client));
}

#[derive(Debug, Default)]
struct Overloads(AtomicUsize);

impl Observer for Overloads {
    fn observe(&self, _event: &Event<'_>) {}

    fn wait_ended(&self, wait: &Wait<'_>) {
        self.0.fetch_add(usize::from(wait.overloaded), Relaxed);
    }
}

#[test]
fn a_free_lock_is_never_called_busy_and_its_failed_callers_are_counted() {
    // Readers of one lock are held back by its window, and callers of many locks by the budget.
    for names in [1, 2000] {
        let stage = &Stage::new(0, COST, 16);
        let counted = Arc::new(Overloads::default());
        let client = stage.start(Client::builder(stage.server.clone()).observer(counted.clone()));
        let results = calls((stage, &client), (2000, SECOND), move |client, nth| async move {
            client.rwlock(&(nth % names).to_string())?.read_within(TIMEOUT).await.if_free()
        });
        let errors: Vec<_> = results.iter().filter_map(|result| result.as_ref().err()).collect();
        for error in &errors {
            assert!(
                error.kind() == ErrorKind::Unavailable && error.to_string().contains("held back"),
                "{error}"
            );
        }
        assert_eq!(counted.0.load(Relaxed), errors.len());
        assert!(!errors.is_empty() && !results.iter().any(|result| matches!(result, Ok(None))));
    }
}

#[test]
fn waiters_that_a_burst_holds_back_keep_their_order() {
    let stage = &Stage::new(0, COST, 16);
    let (client, order) = (stage.client(), Results::new());
    calls((stage, &client), (300, SECOND / 100), async |client, nth| {
        Call::Wait.make(&client, &nth.to_string()).await.map(drop)
    });
    for nth in 0..40 {
        let client = client.clone();
        order.spawn(stage, async move { Call::Wait.make(&client, ITEM).await.map(|_| nth).unwrap() });
        stage.run_for(SECOND / 10_000);
    }
    stage.run_for(5 * SECOND);
    assert!(order.take().into_iter().eq(0..40));
}

#[test]
fn cancellations_without_overload_leave_the_other_waiters_in_order() {
    let stage = Stage::new(0, COST, 16);
    let (guards, client, order) = (hold_all(&stage, 1), stage.client(), Results::new());
    for nth in 0..100 {
        let client = client.clone();
        order.spawn(&stage, async move {
            let until = client.clock().now() + if nth < 50 { (nth + 1) * SECOND } else { 100 * SECOND };
            client.clock().in_time(until, Call::Wait.make(&client, "0")).await.map(|_| nth)
        });
        stage.run_for(SECOND / 1000);
    }
    stage.run_for(60 * SECOND);
    drop(guards);
    stage.run_for(SECOND);
    assert_eq!(order.take().into_iter().flatten().collect::<Vec<_>>(), Vec::from_iter(50..100));
}

#[test]
fn a_caller_without_a_timeout_is_not_starved() {
    let all_are_served = |stage: &Stage, call, names| {
        let client = stage.client();
        start(stage, std::slice::from_ref(&client), call, names, 8.0);
        stage.run_for(SECOND);
        let served = calls((stage, &client), (30, 4 * SECOND), move |client, nth| async move {
            Call::Wait.make(&client, &(nth as u64 % names).to_string()).await.is_ok()
        });
        served == [true; 30]
    };
    assert!(all_are_served(&Stage::new(0, COST, 16), Call::Timeout, DISTINCT));
    for (call, names) in sample([(Call::Timeout, 1), (Call::Cancelled, 1), (Call::Timeout, 20)], 1) {
        assert!(all_are_served(&Stage::new(0, COST, 16), call, names), "{call:?} on {names} locks");
    }
}

#[test]
fn a_withdrawal_never_overtakes_its_join() {
    let stage = &mut Stage::new(0, COST, 16);
    // Longer than a waiter's TTL, after which the client stops expecting an answer.
    stage.server.join_delay = 8 * SECOND;
    // The first joins are sent by their callers, and some of the others by the driver.
    calls((stage, &stage.client()), (200, 12 * SECOND), async |client, nth| {
        let name = nth.to_string();
        if nth % 2 == 0 {
            drop(poll_immediate(Call::Wait.make(&client, &name)).await);
        } else {
            drop(Call::Timeout.make(&client, &name).await);
        }
    });
    assert!((0..200).all(|nth| stage.server.queue_length(&Name::new(&nth.to_string()).unwrap()) == 0));
}

/// Each caller could take five locks a second.
#[test]
fn a_slow_link_is_not_taken_for_overload() {
    let mut stage = Stage::new(0, Cost { base: Duration::from_micros(50), per_row: Duration::ZERO }, 16);
    stage.server.delay = Duration::from_millis(50);
    let finished = calls((&stage, &stage.client()), (200, 5 * SECOND), async |client, nth| {
        for _ in 0..20 {
            client.mutex(&nth.to_string()).unwrap().lock().await.unwrap().release().await.unwrap();
        }
    });
    assert_eq!(finished.len(), 200);
}
