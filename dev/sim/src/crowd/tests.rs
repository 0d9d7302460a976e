//! The crowd worlds, and the rules of the client's window and scheduler one at a time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::poll_immediate;
use leasehold_core::client::TTL_DEFAULT;
use leasehold_core::ledger::QUEUE_CLAIMS_MAX;
use leasehold_core::observe::{Event, Observer, What};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{ClaimId, Client, EngineInfo, ErrorKind, Guard, IfFree, Name, Result};

use super::server::Cost;
use super::stage::Stage;
use super::{ITEM, Trouble, run};
use crate::sample::sample;

const WINDOW: usize = 16;
pub(super) const SECOND: Duration = Duration::from_secs(1);

fn stage() -> Stage {
    Stage::new(0, Cost { base: Duration::from_micros(100), per_row: Duration::ZERO }, WINDOW)
}

/// The results of tasks, in the order in which they ended.
#[derive(Clone)]
pub(super) struct Results<T>(Arc<Mutex<Vec<T>>>);

impl<T: Send + 'static> Results<T> {
    pub(super) fn new() -> Self {
        Self(Arc::default())
    }

    pub(super) fn spawn(&self, stage: &Stage, task: impl Future<Output = T> + Send + 'static) {
        let results = Arc::clone(&self.0);
        stage.spawn(async move {
            let result = task.await;
            results.lock().unpoisoned().push(result);
        });
    }

    pub(super) fn push(&self, result: T) {
        self.0.lock().unpoisoned().push(result);
    }

    pub(super) fn take(&self) -> Vec<T> {
        std::mem::take(&mut self.0.lock().unpoisoned())
    }
}

/// Runs `count` calls for `span`, and returns the results of those that ended.
pub(super) fn calls<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    (stage, client): (&Stage, &Client),
    (count, span): (usize, Duration),
    call: impl Fn(Client, usize) -> F,
) -> Vec<T> {
    let results = Results::new();
    (0..count).for_each(|nth| results.spawn(stage, call(client.clone(), nth)));
    stage.run_for(span);
    results.take()
}

async fn take_item(client: Client, _nth: usize) -> Result<()> {
    client.mutex(ITEM)?.lock().await.map(drop)
}

fn hold(stage: &Stage, client: &Client) -> Guard {
    calls((stage, client), (1, SECOND), async |client, _| client.mutex(ITEM)?.lock().await).remove(0).unwrap()
}

fn queue_length(stage: &Stage) -> usize {
    stage.server.queue_length(&Name::new(ITEM).unwrap())
}

#[test]
fn the_rate_recovers_from_each_trouble() {
    for seed in sample(0..3, 1) {
        run(seed, WINDOW).unwrap();
    }
}

/// In this world, joins that follow unanswered withdrawals would leave more waiters in the queue than the server can renew.
#[test]
fn the_rate_of_twenty_clients_recovers_from_a_stall() {
    let report = run(18, EngineInfo::least("sim").window).unwrap();
    assert_eq!((report.clients, report.trouble), (20, Trouble::Stall));
}

#[test]
fn without_the_window_the_crowd_is_not_served() {
    let violation = run(0, QUEUE_CLAIMS_MAX).unwrap_err();
    assert!(violation.what.ends_with("grants 0 a second"), "{violation}");
}

#[test]
fn one_clients_waiters_are_served_in_order_and_another_client_waits_for_one_window() {
    let stage = stage();
    let (crowded, other) = (stage.client(), stage.client());
    let (holder, order) = (hold(&stage, &crowded), Results::new());
    for (nth, client) in std::iter::repeat_n(&crowded, 200).chain([&other]).enumerate() {
        let client = client.clone();
        order.spawn(&stage, async move { take_item(client, nth).await.map(|()| nth).unwrap() });
        stage.run_for(Duration::from_millis(1));
    }
    stage.run_for(4 * TTL_DEFAULT);
    assert_eq!(queue_length(&stage), 1 + WINDOW + 1);
    drop(holder);
    stage.run_for(SECOND);
    assert_eq!(order.take(), (0..WINDOW).chain([200]).chain(WINDOW..200).collect::<Vec<_>>());
}

#[test]
fn a_wide_window_shrinks_when_clients_share_the_queue() {
    let stage = Stage::new(0, Cost { base: Duration::from_micros(100), per_row: Duration::ZERO }, 128);
    let clients: Vec<_> = (0..20).map(|_| stage.client()).collect();
    let _holder = hold(&stage, &clients[0]);
    calls((&stage, &clients[0]), (500, SECOND), take_item);
    assert_eq!(queue_length(&stage), 1 + 128);
    for client in &clients[1..] {
        calls((&stage, client), (500, SECOND / 10), take_item);
    }
    assert_eq!(queue_length(&stage), 1 + 128 + 19 * WINDOW);
    drop(_holder);
    stage.run_for(SECOND / 2);
    assert!((19 * WINDOW..=20 * WINDOW + 2).contains(&queue_length(&stage)), "{}", queue_length(&stage));
}

#[test]
fn past_the_limit_a_caller_is_refused_and_a_try_is_busy_without_a_request() {
    let stage = stage();
    let client = stage.client();
    let _holder = hold(&stage, &client);
    assert!(calls((&stage, &client), (QUEUE_CLAIMS_MAX - 1, SECOND / 10), take_item).is_empty());
    let (requests, moment) = (stage.server.requests(), Duration::from_micros(50));
    let tried = calls((&stage, &client), (1, moment), async |client, _| {
        client.mutex(ITEM)?.try_lock().await.if_free()
    });
    assert!(matches!(tried[..], [Ok(None)]), "{tried:?}");
    let refused = calls((&stage, &client), (2, moment), take_item);
    assert!(matches!(&refused[..], [Err(error)] if error.kind() == ErrorKind::QueueFull), "{refused:?}");
    assert_eq!(stage.server.requests(), requests);
}

#[test]
fn tries_beyond_the_window_get_a_free_lock() {
    let stage = stage();
    let client = stage.client();
    let readers = calls((&stage, &client), (300, SECOND), async |client, _| {
        client.rwlock("rw")?.try_read().await.if_free()
    });
    assert_eq!(readers.iter().filter(|reader| matches!(reader, Ok(Some(_)))).count(), 300);
    let tries = calls((&stage, &client), (300, SECOND), async |client, _| {
        client.mutex(ITEM)?.try_lock().await.if_free()
    });
    assert_eq!(tries.iter().filter(|tried| matches!(tried, Ok(Some(_)))).count(), 1);
    assert_eq!(tries.iter().filter(|tried| matches!(tried, Ok(None))).count(), 299);
}

#[test]
fn every_caller_learns_of_an_outage_in_about_the_same_time() {
    for distinct in [false, true] {
        let stage = stage();
        let client = stage.client();
        stage.server.stall(100 * TTL_DEFAULT);
        let mutex =
            move |client: Client, nth: usize| client.mutex(&format!("m{}", if distinct { nth } else { 0 }));
        let on = (&stage, &client);
        let tried = calls(on, (1000, 11 * SECOND), move |client, nth| async move {
            mutex(client, nth)?.try_lock().await.if_free().map(drop)
        });
        let timed = calls(on, (1000, 3 * SECOND), move |client, nth| async move {
            mutex(client, nth)?.lock_within(2 * SECOND).await.if_free().map(drop)
        });
        let patient = calls(on, (1000, TTL_DEFAULT + 20 * SECOND), move |client, nth| async move {
            mutex(client, nth)?.lock().await.map(drop)
        });
        for results in [tried, timed, patient] {
            let errors: Vec<_> = results.iter().filter_map(|result| result.as_ref().err()).collect();
            assert_eq!(errors.iter().filter(|error| error.kind() == ErrorKind::Unavailable).count(), 1000);
        }
    }
}

#[test]
fn futures_that_are_kept_but_not_polled_do_not_block_other_callers() {
    for distinct in [false, true] {
        let stage = stage();
        let client = stage.client();
        let unpolled = calls((&stage, &client), (1, SECOND), move |client, _| async move {
            let mut futures = Vec::new();
            for nth in 0..500 {
                let lock = client.rwlock(&format!("m{}", if distinct { nth } else { 0 })).unwrap();
                let mut future = Box::pin(async move { lock.read().await });
                assert!(poll_immediate(&mut future).await.is_none());
                futures.push(future);
            }
            futures
        });
        let limit = if distinct { SECOND } else { 21 * SECOND };
        let served =
            calls((&stage, &client), (1, limit), async |client, _| client.rwlock("m0")?.read().await);
        assert!(matches!(served[..], [Ok(_)]), "{served:?}");
        let resumed = Results::new();
        unpolled.into_iter().flatten().for_each(|future| resumed.spawn(&stage, future));
        stage.run_for(SECOND);
        assert_eq!(resumed.take().iter().flatten().count(), 500);
    }
}

/// The events of each claim.
#[derive(Debug, Default)]
struct Events(Mutex<BTreeMap<ClaimId, Vec<&'static str>>>);

impl Observer for Events {
    fn observe(&self, event: &Event<'_>) {
        let word = match event.what {
            What::Queued { .. } => "queued",
            What::Acquired { .. } => "acquired",
            What::Released { .. } => "released",
            What::TimedOut { .. } => "timed out",
            What::Withdrawn { .. } => "withdrawn",
            _ => return,
        };
        self.0.lock().unpoisoned().entry(event.id).or_default().push(word);
    }
}

#[test]
fn a_wait_in_the_backlog_has_one_start_and_one_end() {
    let (stage, events) = (stage(), Arc::new(Events::default()));
    let client = stage.start(Client::builder(stage.server.clone()).observer(events.clone()));
    let on = (&stage, &client);
    let holder = hold(&stage, &stage.client());
    calls(on, (50, SECOND), take_item);
    let timed = calls(on, (40, 2 * SECOND), async |client, _| {
        client.mutex(ITEM)?.lock_within(SECOND).await.if_free()
    });
    assert_eq!(timed.iter().filter(|result| matches!(result, Ok(None))).count(), 40);
    calls(on, (30, SECOND), async |client, nth| poll_immediate(take_item(client, nth)).await);
    drop(holder);
    stage.run_for(SECOND);

    let _holder = hold(&stage, &stage.client());
    let closed = Results::new();
    (0..60).for_each(|nth| closed.spawn(&stage, take_item(client.clone(), nth)));
    stage.run_for(SECOND);
    assert!(matches!(calls(on, (1, SECOND), async |client, _| client.shutdown(SECOND).await)[..], [Ok(())]));
    assert_eq!(
        closed
            .take()
            .into_iter()
            .filter(|result| result.as_ref().unwrap_err().kind() == ErrorKind::Closed)
            .count(),
        60
    );
    assert_eq!(queue_length(&stage), 1);

    let mut histories = BTreeMap::new();
    events
        .0
        .lock()
        .unpoisoned()
        .values()
        .for_each(|words| *histories.entry(words.join(", ")).or_insert(0) += 1);
    let expected =
        [("queued, acquired, released", 50), ("queued, timed out", 40), ("queued, withdrawn", 30 + 60)];
    assert_eq!(histories, expected.into_iter().map(|(words, count)| (words.to_owned(), count)).collect());
}

#[test]
fn cancelled_callers_do_not_flood_the_server() {
    let stage = stage();
    let client = stage.client();
    stage.server.stall(SECOND);
    calls((&stage, &client), (1000, SECOND / 2), async |client, nth| {
        poll_immediate(take_item(client, nth)).await
    });
    assert_eq!(stage.server.requests(), WINDOW as u64);
    stage.run_for(SECOND);
    assert_eq!(queue_length(&stage), 0);
}

#[test]
fn a_burst_of_tries_shares_its_refusals_except_with_tries_of_less_weight() {
    let stage = stage();
    let client = stage.client();
    let _reader = calls((&stage, &client), (1, SECOND), async |client, _| client.rwlock(ITEM)?.read().await);
    let requests = stage.server.requests();
    let tried = calls((&stage, &client), (1001, SECOND), async |client, nth| {
        let lock = client.rwlock(ITEM).unwrap();
        // The reader runs after the writers have begun.
        if nth == 0 {
            client.clock().sleep_until(client.clock().now() + Duration::from_micros(1)).await;
        }
        (
            nth,
            if nth == 0 { lock.try_read().await.if_free() } else { lock.try_write().await.if_free() }
                .unwrap()
                .is_some(),
        )
    });
    assert_eq!((tried.len(), tried.iter().filter(|(nth, won)| *won != (*nth == 0)).count()), (1001, 0));
    assert!(
        stage.server.requests() - requests <= 3 * WINDOW as u64,
        "{}",
        stage.server.requests() - requests
    );
}

/// Each lock has one caller, so no window limits them. The first joins are answered after their claims have been given up.
#[test]
fn callers_of_many_locks_are_all_served_by_an_overloaded_server() {
    const LOCKS: usize = 1000;
    let ms = Duration::from_millis;
    for (base, per_row, timeout) in sample(
        [(ms(2), ms(30), 600 * SECOND), (ms(20), ms(0), 600 * SECOND), (ms(10), ms(10), 2 * SECOND)],
        1,
    ) {
        let stage = Stage::new(0, Cost { base, per_row }, WINDOW);
        stage.server.stall(12 * SECOND);
        let served = calls((&stage, &stage.client()), (LOCKS, 600 * SECOND), move |client, nth| async move {
            let mutex = client.mutex(&nth.to_string()).unwrap();
            while !matches!(mutex.lock_within(timeout).await.if_free(), Ok(Some(_))) {}
        });
        assert_eq!(served.len(), LOCKS, "{base:?} and {per_row:?} for each row, timeout {timeout:?}");
    }
}

#[test]
fn abandoned_joins_on_an_unreachable_shard_do_not_block_other_locks() {
    let mut stage = stage();
    stage.server.is_reachable = |name| name.as_str().starts_with("up");
    let client = stage.client();
    for (shard, granted) in [("down", 0), ("up", 100)] {
        let results = calls((&stage, &client), (100, 2 * SECOND), move |client, nth| async move {
            client.mutex(&format!("{shard}{nth}"))?.lock_within(SECOND).await.if_free()
        });
        assert_eq!(results.iter().flatten().flatten().count(), granted, "{shard}");
    }
}
