//! The tests share one global subscriber, because tracing caches the interest of call sites per process. Each thread has its own log.

use std::cell::RefCell;
use std::io;
use std::time::Duration;

use leasehold_core::job::Ran;
use leasehold_core::kit::wrapper;
use leasehold_core::observe::fence_refused;
use leasehold_core::{Client, Engine, EngineInfo, Env, IfFree, Memory};
use tracing::Instrument;
use tracing_subscriber::fmt::format::FmtSpan;

use super::*;

thread_local! {
    static LOG: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

struct Writer;

impl io::Write for Writer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        LOG.with_borrow_mut(|log| log.push(String::from_utf8_lossy(line).into_owned()));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn client() -> Client {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let subscriber = tracing_subscriber::fmt().with_max_level(Level::TRACE).with_ansi(false);
        subscriber.with_span_events(FmtSpan::CLOSE).with_writer(|| Writer).init();
    });
    Client::builder(Memory::new(Env::system())).add_observer(Tracing::new()).spawn().unwrap()
}

/// Asserts that exactly one line has all these parts.
#[track_caller]
fn assert_logged(parts: &[&str]) {
    let log = LOG.with_borrow(Clone::clone);
    let matching = log.iter().filter(|line| parts.iter().all(|part| line.contains(part)));
    assert_eq!(matching.count(), 1, "{parts:?} in {log:#?}");
}

#[tokio::test]
async fn spans_are_children_of_the_callers_span() {
    let lock = client().mutex("m").unwrap();
    let guard = lock.lock().instrument(info_span!("checkout")).await.unwrap();
    let token = format!("token={}", guard.token());
    assert!(lock.try_lock().await.if_free().unwrap().is_none());
    guard.release().await.unwrap();
    let fields = r#"{engine="memory" lock="m""#;
    assert_logged(&["checkout:lock.acquire", fields, r#"outcome="acquired""#, &token, "close"]);
    assert_logged(&[" lock.acquire", fields, r#"outcome="busy""#, "close"]);
    assert_logged(&["checkout:lock.hold", fields, r#"outcome="released""#, &token, "close"]);
    assert_logged(&["DEBUG", "lock not acquired", r#"outcome="busy""#]);
}

#[tokio::test]
async fn a_lost_lock_is_logged_with_its_reason_in_the_holders_trace() {
    // Unlike a mutex, `all` starts the limit after the acquisition, which may be slow.
    let lock = client().all(["m"]).unwrap().at_most(Duration::from_millis(10));
    lock.lock().instrument(info_span!("checkout")).await.unwrap().lost().await;
    assert_logged(&[
        "ERROR checkout:lock.hold",
        "leasehold: lock lost",
        r#"reason="its at-most hold ended""#,
    ]);
}

#[tokio::test]
async fn failures_unread_tokens_and_fence_refusals_are_warnings() {
    let [client, _second] = [client(), client()];
    let guard = client.mutex("m").unwrap().fenced().lock().await.unwrap();
    client.semaphore("m", 2).unwrap().acquire().await.unwrap_err();
    drop(guard);
    fence_refused("forged\nline");
    assert_logged(&["WARN", "acquisition failed", "the lock is in use as a mutex"]);
    assert_logged(&["WARN", "without reading its token", r#"lock="m""#]);
    assert_logged(&["WARN", "fence refused a stale token", r#"lock="forged\nline""#]);
}

#[derive(Debug)]
struct Doubtful(Memory, EngineInfo);

impl wrapper::Wrapper for Doubtful {
    fn inner(&self) -> &dyn Engine {
        &self.0
    }

    fn info(&self) -> &EngineInfo {
        &self.1
    }
}

#[tokio::test]
async fn an_engines_warnings_and_dropped_work_are_logged_once() {
    let mut info = client().info().clone();
    info.warnings.push("exclusion at risk: two schemas".into());
    let engine = Doubtful(Memory::new(Env::system()), info);
    let client = Client::builder(engine).add_observer(Tracing::new()).spawn().unwrap();
    let job = client.job("invoices").unwrap().once_for("march").at_most_once();
    for is_skipped in [false, true] {
        let ran = job.run(async |_| Err::<(), ()>(())).await.unwrap();
        assert_eq!(matches!(ran, Ran::Elsewhere(_)), is_skipped);
    }
    assert_logged(&["WARN", "leasehold: exclusion at risk", r#"engine="memory""#]);
    assert_logged(&["WARN", "leasehold: the job `invoices`", "its work is not done"]);
}
