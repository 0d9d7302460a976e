//! Each test has a recorder of its own, on the thread that also runs the client's driver.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use leasehold_core::client::Open;
use leasehold_core::observe::{What, fence_refused};
use leasehold_core::{Builder, ClaimId, Client, Engine, Env, ErrorKind, IfFree, Memory, Name};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};

use super::*;

struct Scraper(PrometheusHandle);

impl Scraper {
    fn series(&self) -> Vec<String> {
        self.0.render().lines().filter(|line| line.starts_with("leasehold_")).map(str::to_owned).collect()
    }

    /// Asserts that these lines are exported, after the prefix `leasehold_`. `@` stands for the labels of the group `a/*`.
    #[track_caller]
    fn has(&self, lines: &[&str]) {
        let series = self.series();
        for line in lines {
            let line = format!("leasehold_{}", line.replace('@', r#"engine="memory",group="a/*""#));
            assert!(series.contains(&line), "{line} is not in {series:#?}");
        }
    }
}

fn recorded(test: impl AsyncFnOnce(Scraper)) {
    let recorder = PrometheusBuilder::new().set_buckets(&[1.0]).unwrap().build_recorder();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    metrics::with_local_recorder(&recorder, || runtime.block_on(test(Scraper(recorder.handle()))));
}

fn metrics() -> Metrics {
    Metrics::with_groups(["a/*"]).unwrap()
}

fn client() -> Client {
    Client::builder(Memory::new(Env::system())).add_observer(metrics()).spawn().unwrap()
}

/// Polls a call once, so that it queues.
fn queued<F: Future>(call: F) -> Pin<Box<F>> {
    let mut call = Box::pin(call);
    assert!(call.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop())).is_pending());
    call
}

fn emit(observer: &dyn Observer, name: &str, what: What) {
    observer.observe(&Event { name: &Name::new(name).unwrap(), id: ClaimId(1), what });
}

#[test]
fn counters_and_gauges_start_at_zero() {
    recorded(async |scraper| {
        let _client = client();
        scraper.has(&[
            "holds{@} 0",
            "waiters{@} 0",
            r#"renewals_total{@,outcome="ok"} 0"#,
            r#"renewals_total{@,outcome="failed"} 0"#,
            "at_risk_total{@} 0",
            "overloaded_total{@} 0",
            "lost_total{@} 0",
            r#"lost_total{engine="memory",group="other"} 0"#,
            "token_unread_total{@} 0",
            "last_loss_timestamp_seconds{@} 0",
            r#"fence_rejected_total{group="a/*"} 0"#,
            r#"engine_failures_total{engine="memory"} 0"#,
            r#"wait_duration_seconds_count{@,outcome="timed_out"} 0"#,
            r#"hold_duration_seconds_count{@,outcome="released"} 0"#,
        ]);
    });
}

/// An engine that is down.
struct Down;

impl Open for Down {
    async fn open(self) -> Result<Arc<dyn Engine>> {
        Err(Error::new(ErrorKind::Unavailable, "connect", "connection refused"))
    }

    fn engine_name(&self) -> Option<&'static str> {
        Some("memory")
    }
}

#[test]
fn the_series_exist_without_an_engine() {
    recorded(async |scraper| {
        metrics().register_election("memory", "a/1");
        Builder::new(Down).add_observer(metrics()).await.unwrap_err();
        scraper.has(&[
            r#"engine_failures_total{engine="memory"} 1"#,
            r#"wait_duration_seconds_count{@,outcome="failed"} 0"#,
            r#"lost_total{engine="memory",group="other"} 0"#,
            r#"leader{@,name="a/1"} 0"#,
            r#"election_leader_changes_total{@,name="a/1"} 0"#,
        ]);
    });
}

#[test]
fn a_loss_that_is_reported_before_the_release_counts_once() {
    recorded(async |scraper| {
        let guard = client().mutex("a/1").unwrap().lock().await.unwrap();
        guard.report_lost();
        guard.report_lost();
        guard.release().await.unwrap();
        scraper.has(&[
            "lost_total{@} 1",
            "holds{@} 0",
            r#"hold_duration_seconds_count{@,outcome="released"} 0"#,
        ]);
    });
}

#[test]
fn each_outcome_of_a_wait_is_counted_and_the_gauges_return_to_zero() {
    recorded(async |scraper| {
        let client = client();
        let lock = client.mutex("a/1").unwrap();
        let guard = lock.lock().await.unwrap();
        assert!(lock.try_lock().await.if_free().unwrap().is_none());
        assert!(lock.lock_within(Duration::from_millis(1)).await.if_free().unwrap().is_none());
        let [cancelled, next, closed] = [(); 3].map(|()| queued(lock.lock()));
        scraper.has(&["holds{@} 1", "waiters{@} 3"]);
        drop(cancelled);
        guard.release().await.unwrap();
        let _guard = next.await.unwrap();
        scraper.has(&["holds{@} 1", "waiters{@} 1"]);
        client.shutdown(Duration::from_secs(60)).await.unwrap();
        assert_eq!(closed.await.unwrap_err().kind(), ErrorKind::Closed);
        scraper.has(&[
            "holds{@} 0",
            "waiters{@} 0",
            r#"wait_duration_seconds_count{@,outcome="acquired"} 2"#,
            r#"wait_duration_seconds_count{@,outcome="busy"} 1"#,
            r#"wait_duration_seconds_count{@,outcome="timed_out"} 1"#,
            r#"wait_duration_seconds_count{@,outcome="withdrawn"} 1"#,
            r#"wait_duration_seconds_count{@,outcome="failed"} 1"#,
            r#"hold_duration_seconds_count{@,outcome="released"} 2"#,
        ]);
    });
}

#[test]
fn losses_unread_tokens_and_requests_are_counted() {
    recorded(async |scraper| {
        let client = client();
        client.mutex("a/1").unwrap().fenced().lock().await.unwrap().release().await.unwrap();
        scraper.has(&[
            "token_unread_total{@} 1",
            r#"engine_request_duration_seconds_count{engine="memory",verb="join",error_type="none"} 1"#,
            r#"engine_request_duration_seconds_count{engine="memory",verb="leave",error_type="none"} 1"#,
        ]);
        // Unlike a mutex, `all` starts the limit after the acquisition, which may be slow.
        client.all(["a/1"]).unwrap().at_most(Duration::from_millis(10)).lock().await.unwrap().lost().await;
        scraper.has(&["holds{@} 0", "lost_total{@} 1", r#"hold_duration_seconds_count{@,outcome="lost"} 1"#]);
    });
}

#[test]
fn the_ages_rise_beside_an_idle_client_and_return_to_zero() {
    recorded(async |scraper| {
        // Ages are combined across the process, so no other test has this group.
        let builder = || {
            Client::builder(Memory::new(Env::system())).add_observer(Metrics::with_groups(["old"]).unwrap())
        };
        let [busy, _idle] = [(); 2].map(|()| builder().spawn().unwrap());
        let until_above_zero = async |count| {
            let is_above = |line: &&String| {
                line.contains(r#"age_seconds{engine="memory",group="old"}"#) && !line.ends_with(" 0")
            };
            let (clock, began) = (busy.clock(), busy.clock().now());
            while scraper.series().iter().filter(is_above).count() != count {
                assert!(clock.now() < began + Duration::from_secs(60), "{:#?}", scraper.series());
                clock.sleep_until(clock.now() + Duration::from_millis(50)).await;
            }
        };
        let lock = busy.mutex("old").unwrap();
        let (guard, waiter) = (lock.lock().await.unwrap(), queued(lock.lock()));
        until_above_zero(2).await;
        // Only the wait stays old while the holder extends.
        let extending = async {
            while guard.extend(Duration::from_secs(60)).is_ok() {
                busy.clock().sleep_until(busy.clock().now() + Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            () = until_above_zero(1) => {}
            () = extending => panic!("the lock was lost"),
        }
        until_above_zero(2).await;
        drop((waiter, guard));
        until_above_zero(0).await;
    });
}

#[test]
fn renewals_are_counted() {
    recorded(async |scraper| {
        let (observer, remaining) = (metrics().for_engine("memory").unwrap(), Duration::ZERO);
        let renewed = What::Renewed { remaining };
        for what in [renewed, renewed, What::RenewalFailed { remaining }, What::AtRisk { remaining }] {
            emit(&*observer, "a/1", what);
        }
        scraper.has(&[
            r#"renewals_total{@,outcome="ok"} 2"#,
            r#"renewals_total{@,outcome="failed"} 1"#,
            "at_risk_total{@} 1",
        ]);
    });
}

fn assert_no_more_series_than_ten_names(names: usize) {
    recorded(async |scraper| {
        let client = client();
        let lock = async |n: usize| {
            drop(client.mutex(&format!("{}/{n}", ["a", "b"][n % 2])).unwrap().lock().await.unwrap());
        };
        // Whether a renewal is sent depends on the speed of the machine.
        let count = || scraper.series().iter().filter(|line| !line.contains("refresh")).count();
        for n in 0..10 {
            lock(n).await;
        }
        let ten = count();
        for n in 10..names {
            lock(n).await;
        }
        assert_eq!(count(), ten);
        scraper.has(&[&format!(r#"wait_duration_seconds_count{{@,outcome="acquired"}} {}"#, names / 2)]);
    });
}

#[test]
fn ten_thousand_names_make_no_more_series_than_ten() {
    assert_no_more_series_than_ten_names(10_000);
}

#[test]
#[ignore = "long: a million locks"]
fn a_million_names_in_memory_make_no_more_series_than_ten() {
    assert_no_more_series_than_ten_names(1_000_000);
}

#[test]
fn a_follower_in_the_same_process_does_not_hide_the_leader() {
    recorded(async |scraper| {
        let [first, second] = [(); 2].map(|()| metrics().for_engine("memory").unwrap());
        emit(&*first, "a/1", What::Role { leader: false });
        scraper.has(&[r#"leader{@,name="a/1"} 0"#]);
        emit(&*first, "a/1", What::Role { leader: true });
        emit(&*second, "a/1", What::Role { leader: false });
        scraper.has(&[r#"leader{@,name="a/1"} 1"#]);
        emit(&*first, "a/1", What::Role { leader: false });
        scraper.has(&[r#"leader{@,name="a/1"} 0"#]);
        emit(&*second, "a/1", What::Role { leader: true });
        scraper.has(&[r#"election_leader_changes_total{@,name="a/1"} 2"#]);
    });
}

#[test]
fn elections_have_a_bounded_number_of_series() {
    recorded(async |scraper| {
        let observer = metrics().for_engine("memory").unwrap();
        (0..1000).for_each(|n| emit(&*observer, &format!("a/{n}"), What::Role { leader: false }));
        emit(&*observer, "a/0", What::Role { leader: true });
        assert_eq!(scraper.series().iter().filter(|line| line.starts_with("leasehold_leader")).count(), 100);
        scraper.has(&[r#"leader{@,name="a/0"} 1"#]);
    });
}

#[test]
fn a_fence_refusal_counts_once_with_several_clients() {
    recorded(async |scraper| {
        let _clients = [client(), client()];
        fence_refused("a/1");
        fence_refused("b");
        scraper.has(&[r#"fence_rejected_total{group="a/*"} 1"#, r#"fence_rejected_total{group="other"} 1"#]);
    });
}

#[test]
fn invalid_groups_are_refused() {
    assert!(Metrics::with_groups(["a"; GROUPS_MAX]).is_ok());
    let endless = Metrics::with_groups(std::iter::repeat("a")).unwrap_err();
    assert_eq!(endless.to_string(), "there are more than 100 metric groups; combine some with `*` or `**`");
    assert_eq!(Metrics::with_groups(["a/**/b"]).unwrap_err().kind(), ErrorKind::InvalidInput);
}

/// The memory engine with a `window` in its info, so that its client limits the joins in flight.
#[derive(Debug)]
struct Limited(Memory, leasehold_core::EngineInfo);

impl leasehold_core::kit::wrapper::Wrapper for Limited {
    fn inner(&self) -> &dyn Engine {
        &self.0
    }

    fn info(&self) -> &leasehold_core::EngineInfo {
        &self.1
    }
}

#[test]
fn a_gauge_shows_each_limit_of_an_engine_that_has_them() {
    recorded(async |scraper| {
        client().mutex("a/1").unwrap().lock().await.unwrap().release().await.unwrap();
        assert!(!scraper.series().concat().contains("in_flight_limit"));
        let memory = Memory::new(Env::system());
        let mut info = memory.info().clone();
        (info.window, info.min_in_flight) = (16, 100);
        let client = Client::builder(Limited(memory, info)).add_observer(metrics()).spawn().unwrap();
        let _guard = client.mutex("a/1").unwrap().lock().await.unwrap();
        scraper.has(&[
            r#"in_flight_limit{engine="memory",locks="free"} 100"#,
            r#"in_flight_limit{engine="memory",locks="taken"} 100"#,
        ]);
    });
}
