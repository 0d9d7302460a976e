//! Waiters and a holder that write one record over a slow link.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use leasehold_core::kit::record::memory::{MemoryStore, Network, Table};
use leasehold_core::kit::record::{self, Options, RecordEngine};
use leasehold_core::{Client, Env, ErrorKind, IfFree};
use leasehold_sim::clock::{Course, SimClock};
use leasehold_sim::dice::{Dice, SimRng};
use leasehold_sim::executor::{Executor, Step};
use leasehold_sim::sample::sample;

const TTL: Duration = Duration::from_secs(10);
/// `leasehold run` stops its command when this much of that TTL is left.
const RESERVE: Duration = Duration::from_secs(3);
const WAITERS: u64 = 30;
const RUN_NANOS: u64 = 300_000_000_000;

#[derive(Clone, Copy, Debug)]
struct Case {
    round_trip: Duration,
    /// The waiters give up after this long, and ask again.
    timeout: Duration,
    /// Whether the store has the requests and the write spacing of DynamoDB, or else those of S3.
    is_dynamodb: bool,
}

const FAR_S3: Case =
    Case { round_trip: Duration::from_millis(200), timeout: Duration::from_secs(3600), is_dynamodb: false };

#[derive(Debug)]
struct Link {
    env: Env,
    round_trip: Duration,
}

impl Link {
    async fn cross(&self) {
        let delay = self.round_trip * (50 + (self.env.rng.next() % 10) as u32) / 100;
        self.env.clock.sleep_until(self.env.now() + delay).await;
    }
}

impl Network for Link {
    async fn send<T: Send + 'static>(&self, request: impl Fn() -> T + Send + Sync + 'static) -> Option<T> {
        self.cross().await;
        let reply = request();
        self.cross().await;
        Some(reply)
    }
}

fn client(executor: &Executor, table: &Table, case: Case, dice: Dice) -> Client {
    let clock = SimClock::new(executor.clone(), Course::new(Duration::ZERO, 0, 1_800_000_000_000_000));
    let env = Env { clock: Arc::new(clock), rng: Arc::new(SimRng::new(dice)) };
    let store = MemoryStore {
        table: table.clone(),
        network: Link { env: env.clone(), round_trip: case.round_trip },
        attempts_max: 1,
        can_enter: case.is_dynamodb,
        returns_current: case.is_dynamodb,
    };
    let mut options = Options::new(Duration::from_millis(500), Duration::from_secs(3));
    options.write_spacing = Duration::from_millis(if case.is_dynamodb { 50 } else { 500 });
    let spawner = executor.clone();
    let spawn = move |work| spawner.spawn(0, work);
    let engine = RecordEngine::with_spawner(store, record::info("record"), options, env.clone(), spawn);
    let (client, driver) = Client::builder(engine).env(env).build().unwrap();
    executor.spawn(0, driver.run());
    client
}

/// Takes the lock and works for this many tenths of a second. Returns whether it has kept the lock.
async fn hold(executor: &Executor, client: &Client, timeout: Duration, tenths: u32) -> bool {
    let mutex = client.mutex("m").unwrap().ttl(TTL);
    let guard = loop {
        // A store with more writes than it can take is unavailable.
        match mutex.lock_within(timeout).await.if_free() {
            Ok(Some(guard)) => break guard,
            Ok(None) => {}
            Err(error) => assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}"),
        }
    };
    for tenth in 0..tenths {
        executor.sleep(Duration::from_millis(100)).await;
        // A new holder may start with a waiter's short lease.
        if !guard.is_valid() || tenth > 30 && guard.remaining() < RESERVE {
            return false;
        }
    }
    // After a failure, the claim expires.
    let _ = guard.release().await;
    true
}

/// Checks that this many clients get the lock and keep it. The first holds for a minute, and the others arrive within a second.
/// Every fifth of them works long enough to renew.
fn assert_served(seed: u64, case: Case, holders: u64) {
    let (executor, table) = (Executor::instant(1, Dice::new(seed, 0)), Table::default());
    let (sender, holds) = mpsc::channel();
    for nth in 0..=WAITERS {
        let client = client(&executor, &table, case, Dice::new(seed, nth + 1));
        let (time, sender) = (executor.clone(), sender.clone());
        let (arrival, tenths) = match nth {
            0 => (0, 600),
            _ => (1000 + 1000 * nth / WAITERS, if nth % 5 == 0 { 50 } else { 0 }),
        };
        executor.spawn(0, async move {
            time.sleep(Duration::from_millis(arrival)).await;
            sender.send(hold(&time, &client, case.timeout, tenths).await).unwrap();
        });
    }
    let mut served = 0;
    while served < holders && executor.step(RUN_NANOS) != Step::Idle {
        for has_kept in holds.try_iter() {
            assert!(has_kept, "holder {served} lost the lock: seed {seed}, {case:?}");
            served += 1;
        }
    }
    executor.clear();
    assert_eq!(served, holders, "seed {seed}, {case:?}");
}

#[test]
fn waiters_cost_no_holder_its_lock() {
    for seed in sample(0..6, 1) {
        assert_served(seed, FAR_S3, WAITERS + 1);
    }
    assert_served(
        0,
        Case { round_trip: Duration::from_millis(100), is_dynamodb: true, ..FAR_S3 },
        WAITERS + 1,
    );
}

#[test]
fn the_holder_keeps_the_lock_while_timeouts_overload_the_store() {
    for seed in sample(0..3, 1) {
        assert_served(seed, Case { timeout: Duration::from_secs(5), ..FAR_S3 }, 1);
    }
}

#[test]
fn callers_that_time_out_and_ask_again_are_all_served() {
    let case = Case { round_trip: Duration::from_millis(50), timeout: Duration::from_secs(2), ..FAR_S3 };
    assert_served(0, case, WAITERS + 1);
}
