//! The test engine. Paused time needs tokio's `test-util`, so the tests of examples/axum-shop cover that.

use std::time::Duration;

use leasehold::job::Ran;
use leasehold::testing::{Fault, TestEngine};
use leasehold::{Client, ErrorKind, Result};
use leasehold_testkit::events::within;

/// As a timeout or a TTL, it fails a test that waits for it.
const HOUR: Duration = Duration::from_secs(3600);

/// Acquires and releases `x` as each kind of lock.
async fn errors(locks: &Client) -> Result<[Option<ErrorKind>; 7]> {
    macro_rules! kind {
        ($acquire:expr) => {
            async { $acquire.await?.release().await }.await.err().map(|error| error.kind())
        };
    }
    let job = match locks.job("x")?.timeout(HOUR).run(async |_| Ok::<(), ()>(())).await {
        Ok(Ran::Busy) => Some(ErrorKind::Busy),
        ran => ran.err().map(|error| error.kind()),
    };
    Ok([
        job,
        kind!(locks.mutex("x")?.lock_within(HOUR)),
        kind!(locks.rwlock("x")?.read_within(HOUR)),
        kind!(locks.semaphore("x", 2)?.acquire_within(HOUR)),
        kind!(locks.all(["x", "y"])?.lock_within(HOUR)),
        kind!(locks.hierarchy("x")?.node("x/a")?.lock_within(HOUR)),
        kind!(locks.pool("x", 0..2)?.lock_within(HOUR)),
    ])
}

#[tokio::test]
async fn each_fault_reaches_each_kind_of_lock_at_once() -> Result<()> {
    let engine = TestEngine::new();
    let locks = engine.connect().ttl(HOUR).await?;
    let errors = async || within("the calls end", Box::pin(errors(&locks))).await;
    for (fault, kind) in [
        (Fault::Busy, ErrorKind::Busy),
        (Fault::Lost, ErrorKind::Lost),
        (Fault::Unreachable, ErrorKind::Unavailable),
    ] {
        engine.set("x", fault)?;
        assert_eq!(errors().await?, [Some(kind); 7]);
        locks.mutex("other")?.lock().await?.release().await?;
        engine.clear("x")?;
        assert_eq!(errors().await?, [None; 7], "after {fault:?}");
    }
    for is_reachable in [false, true] {
        engine.set_reachable(is_reachable);
        assert_eq!(errors().await?, [(!is_reachable).then_some(ErrorKind::Unavailable); 7]);
    }
    Ok(())
}

#[tokio::test]
async fn a_busy_lock_is_taken_from_its_holder_until_the_fault_ends() -> Result<()> {
    let engine = TestEngine::new();
    let mutex = engine.connect().await?.mutex("x")?;
    let guard = mutex.lock().await?;
    let isolated = TestEngine::new().connect().await?.mutex("x")?.lock_within(Duration::ZERO).await?;
    engine.set("x", Fault::Busy)?;
    assert!(!guard.is_valid() && isolated.is_valid());
    let waiter = tokio::spawn(async move { mutex.lock().await });
    tokio::task::yield_now().await;
    assert!(!waiter.is_finished());
    engine.clear("x")?;
    assert!(within("the waiter holds", waiter).await.unwrap()?.token() > guard.token());
    Ok(())
}

#[tokio::test]
async fn a_pool_passes_over_a_busy_member() -> Result<()> {
    let engine = TestEngine::new();
    engine.set("gpu/0", Fault::Busy)?;
    assert_eq!(engine.connect().await?.pool("gpu", 0..2)?.lock_within(HOUR).await?.member(), "1");
    assert_eq!(engine.set("", Fault::Busy).unwrap_err().kind(), ErrorKind::InvalidInput);
    Ok(())
}
