//! A sweep of overload: callers arrive at up to 16 times the rate that the server can grant, whatever becomes of the earlier ones.
//!
//! Each client also holds a lock with a short TTL. That lock must stay held, and the rate of grants must not collapse.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Client, Guard, IfFree, Result};

use super::server::Cost;
use super::stage::Stage;
use crate::dice::Dice;
use crate::sample::sample;

pub(super) const COST: Cost = Cost { base: Duration::from_millis(2), per_row: Duration::from_micros(20) };
pub(super) const TIMEOUT: Duration = Duration::from_millis(250);
/// So many names that no two callers choose the same.
pub(super) const DISTINCT: u64 = u64::MAX;
/// The most grants per second. Each takes a `join` and a `leave`.
const CAPACITY: f64 = 0.5 / COST.base.as_secs_f64();
const WORK: Duration = Duration::from_millis(1);

/// How the callers ask for their locks.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Call {
    Wait,
    Timeout,
    Try,
    /// A wait whose future is dropped after the timeout, so the client does not know its deadline.
    Cancelled,
}

impl Call {
    pub(super) async fn make(self, client: &Client, name: &str) -> Result<Option<Guard>> {
        let (mutex, clock) = (client.mutex(name)?, client.clock());
        match self {
            Self::Wait => mutex.lock().await.map(Some),
            Self::Timeout => mutex.lock_within(TIMEOUT).await.if_free(),
            Self::Try => mutex.try_lock().await.if_free(),
            Self::Cancelled => clock.in_time(clock.now() + TIMEOUT, mutex.lock()).await.transpose(),
        }
    }
}

/// What has happened to the callers so far.
#[derive(Clone, Default, Debug)]
pub(super) struct Counts {
    pub(super) granted: u32,
    pub(super) lost: u32,
}

/// Starts the long holds, and then callers that arrive at `load` times the server's capacity and choose among `names` locks.
pub(super) fn start(
    stage: &Stage,
    clients: &[Client],
    call: Call,
    names: u64,
    load: f64,
) -> Arc<Mutex<Counts>> {
    let counts = Arc::new(Mutex::new(Counts::default()));
    for (nth, client) in clients.iter().enumerate() {
        let (mutex, counts) = (client.mutex(&format!("other/{nth}")).unwrap(), Arc::clone(&counts));
        stage.spawn(async move {
            mutex.ttl(Duration::from_secs(2)).lock().await.unwrap().lost().await;
            counts.lock().unpoisoned().lost += 1;
        });
        stage.run_for(5 * COST.base);
    }
    let (executor, clients, all, mut dice) =
        (stage.executor.clone(), clients.to_vec(), Arc::clone(&counts), Dice::new(0, 1));
    stage.spawn(async move {
        loop {
            executor.sleep(Duration::from_nanos(dice.below((2e9 / (load * CAPACITY)) as u64))).await;
            let (client, name, counts) = (dice.pick(&clients).clone(), dice.below(names), Arc::clone(&all));
            executor.spawn(0, async move {
                if let Ok(Some(guard)) = call.make(&client, &name.to_string()).await {
                    counts.lock().unpoisoned().granted += 1;
                    client.clock().sleep_until(client.clock().now() + WORK).await;
                    counts.lock().unpoisoned().lost += u32::from(!guard.is_valid());
                    // The other guards are dropped.
                    if guard.token().get().is_multiple_of(2) {
                        drop(guard.release().await);
                    }
                }
            });
        }
    });
    counts
}

/// Prints the share of the server's capacity that becomes grants in the second half of each run, and checks it.
#[expect(clippy::print_stdout)]
fn sweep(clients: usize, names: &[u64], loads: &[f64], seconds: u64) {
    let (half, mut failed) = (Duration::from_secs(seconds) / 2, Vec::new());
    for names in sample(names, 1).copied() {
        for call in sample([Call::Wait, Call::Timeout, Call::Try, Call::Cancelled], 2) {
            print!("{clients} clients, {names:20} names, {:10}", format!("{call:?}"));
            for &load in loads {
                let stage = Stage::new(0, COST, 16);
                let clients: Vec<_> = (0..clients).map(|_| stage.client()).collect();
                let counts = start(&stage, &clients, call, names, load);
                stage.run_for(half);
                counts.lock().unpoisoned().granted = 0;
                stage.run_for(half);
                let Counts { granted, lost } = *counts.lock().unpoisoned();
                let share = f64::from(granted) / half.as_secs_f64() / CAPACITY;
                print!("  {load}x {share:.2} ({lost} lost)");
                if lost > 0 || share < least_share(names, call) * load.min(1.0) {
                    failed.push((names, call, load));
                }
            }
            println!();
        }
    }
    assert_eq!(failed, []);
}

/// One lock is idle during each handoff. Tries have no queue, so it is also idle until the next one arrives, and the refused ones use
/// the server too.
const fn least_share(names: u64, call: Call) -> f64 {
    match (names, call) {
        (1, Call::Try) => 0.15,
        (1, _) => 0.4,
        _ => 0.5,
    }
}

#[test]
fn eight_times_the_capacity_costs_no_lock_and_grants_go_on() {
    sweep(4, &[1, 200], &[8.0], 4);
}

#[test]
#[ignore = "long: minutes of simulated overload"]
fn from_half_to_sixteen_times_the_capacity() {
    sweep(4, &[1, 200, DISTINCT], &[0.5, 1.0, 2.0, 16.0], 6);
}

/// The smallest budgets of these clients already make the server's answers late.
#[test]
#[ignore = "long: minutes of simulated overload"]
fn a_fleet_does_not_get_used_to_ever_longer_queues() {
    sweep(16, &[200, DISTINCT], &[2.0], 40);
}
