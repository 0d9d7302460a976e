//! Bounded waits for which a busy lock is an error, and work under them.

use std::future::pending;
use std::time::Duration;

use leasehold::job::Ran;
use leasehold::testing::{Fault, TestEngine};
use leasehold::{Client, Error, ErrorKind, IfFree, Outcome, Query, Result, blocking};
use leasehold_testkit::events::{BOUND, until, within};
use tokio::sync::oneshot;

/// An application's error type.
#[derive(Debug, PartialEq)]
enum Failure {
    SoldOut,
    Lock(ErrorKind, Outcome),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Lock(error.kind(), error.outcome())
    }
}

const BUSY: Result<u8, Failure> = Err(Failure::Lock(ErrorKind::Busy, Outcome::NotApplied));
const SOLD: Result<u8, Failure> = Ok(1);
const SOLD_OUT: Result<u8, Failure> = Err(Failure::SoldOut);

pub(crate) async fn until_claims(locks: &Client, count: usize) {
    until("the engine has that many claims", async || {
        let page = locks.inspect(Query { limit: 9, ..Query::default() }).await.unwrap();
        page.queues.iter().map(|queue| queue.claims.len()).sum::<usize>() == count
    })
    .await;
}

/// Calls a macro for each kind of lock, with the method that makes it busy and the methods under test.
macro_rules! each_kind {
    ($locks:ident, $check:ident) => {
        $check!($locks.mutex("m")?, lock, lock_within, run_within, run_detached, _);
        $check!($locks.rwlock("r")?, write, read_within, run_read_within, run_read_detached, _);
        $check!($locks.rwlock("w")?, read, write_within, run_write_within, run_write_detached, _);
        $check!($locks.semaphore("s", 1)?, acquire, acquire_within, run_within, run_detached, _);
        $check!($locks.all(["a", "b"])?, lock, lock_within, run_within, run_detached, _);
        $check!($locks.hierarchy("h")?.node("h/n")?, lock, lock_within, run_within, run_detached, _);
        $check!($locks.pool("p", [0])?, lock, lock_within, run_within, run_detached, _, _);
    };
}

#[tokio::test]
async fn every_kind_runs_its_work_only_with_the_lock() -> Result<()> {
    macro_rules! check {
        ($lock:expr, $rival:ident, $within:ident, $run:ident, $detached:ident, $($argument:tt),+) => {
            let (lock, sell) = ($lock, |$($argument),+| async { SOLD });
            let rival = lock.$rival().await?;
            assert_eq!(lock.$within(Duration::ZERO).await.unwrap_err().kind(), ErrorKind::Busy);
            assert_eq!(lock.$run(Duration::ZERO, sell).await, BUSY);
            assert_eq!(lock.$detached(Duration::ZERO, sell).await, BUSY);
            rival.release().await?;
            assert_eq!(lock.$run(BOUND, sell).await, SOLD);
            assert_eq!(lock.$detached(Duration::MAX, sell).await, SOLD);
        };
    }
    let locks = leasehold::connect("memory:").await?;
    each_kind!(locks, check);
    until_claims(&locks, 0).await;
    Ok(())
}

#[test]
fn so_does_every_blocking_kind() -> Result<()> {
    macro_rules! check {
        ($lock:expr, $rival:ident, $within:ident, $run:ident, $detached:ident, $($argument:tt),+) => {
            let lock = $lock;
            let rival = lock.$rival()?;
            assert_eq!(lock.$within(Duration::ZERO).unwrap_err().kind(), ErrorKind::Busy);
            assert_eq!(lock.$run(Duration::ZERO, |$($argument),+| SOLD), BUSY);
            rival.release()?;
            assert_eq!(lock.$run(BOUND, |$($argument),+| SOLD), SOLD);
        };
    }
    let engine = TestEngine::new();
    let locks = blocking::connect_with(engine.connect())?;
    each_kind!(locks, check);
    engine.set("m", Fault::Lost)?;
    let mutex = locks.mutex("m")?;
    assert_eq!(mutex.run_within(BOUND, |_| SOLD), Err(Failure::Lock(ErrorKind::Lost, Outcome::Applied)));
    assert_eq!(mutex.run_within(BOUND, |_| SOLD_OUT), SOLD_OUT);
    locks.shutdown_when_idle(BOUND)
}

#[tokio::test]
async fn a_try_of_every_kind_fails_if_the_lock_is_busy() -> Result<()> {
    macro_rules! check {
        ($lock:expr, $rival:ident, $try:ident($($permits:expr)?)) => {
            let lock = $lock;
            let rival = lock.$rival().await?;
            assert_eq!(lock.$try($($permits)?).await.unwrap_err().kind(), ErrorKind::Busy);
            assert!(lock.$try($($permits)?).await.if_free()?.is_none());
            rival.release().await?;
            lock.$try($($permits)?).await?.release().await?;
        };
    }
    let locks = leasehold::connect("memory:").await?;
    check!(locks.mutex("m")?, lock, try_lock());
    check!(locks.rwlock("r")?, write, try_read());
    check!(locks.rwlock("w")?, read, try_write());
    check!(locks.semaphore("s", 1)?, acquire, try_acquire());
    check!(locks.semaphore("t", 2)?, acquire, try_acquire_many(2));
    check!(locks.all(["a", "b"])?, lock, try_lock());
    check!(locks.hierarchy("h")?.node("h/n")?, lock, try_lock());
    check!(locks.pool("p", [0])?, lock, try_lock());
    locks.shutdown(BOUND).await?;
    assert_eq!(locks.mutex("m")?.try_lock().await.if_free().unwrap_err().kind(), ErrorKind::Closed);
    Ok(())
}

#[tokio::test]
async fn the_error_names_the_lock_and_the_wait() -> Result<()> {
    let gpus = leasehold::connect("memory:").await?.semaphore("gpu", 3)?;
    let _two = gpus.acquire_many_within(2, BOUND).await?;
    let busy = gpus.acquire_many_within(2, Duration::from_millis(20)).await.unwrap_err();
    assert_eq!(
        busy.to_string(),
        "the lock is still busy after 20ms; retry later, or wait longer (lock: gpu)"
    );
    Ok(())
}

#[tokio::test]
async fn a_loss_says_whether_the_work_has_finished() -> Result<()> {
    let engine = TestEngine::new();
    let mutex = engine.connect().await?.mutex("m")?;
    let lost = |outcome| Err(Failure::Lock(ErrorKind::Lost, outcome));
    for (output, expected) in
        [(None, lost(Outcome::Unknown)), (Some(SOLD), lost(Outcome::Applied)), (Some(SOLD_OUT), SOLD_OUT)]
    {
        let work = async |_| {
            engine.set("m", Fault::Lost)?;
            let Some(output) = output else { return pending().await };
            output
        };
        assert_eq!(within("the call ends", mutex.run_within(BOUND, work)).await, expected);
        engine.clear("m")?;
    }
    let job = engine.connect().await?.job("m")?;
    let ran = job.run(async |_| engine.set("m", Fault::Lost)).await;
    assert_eq!(ran.map(|_| 0).map_err(Failure::from), lost(Outcome::Applied));
    Ok(())
}

#[tokio::test]
async fn no_other_loss_claims_that_the_work_took_effect() -> Result<()> {
    let engine = TestEngine::new();
    let mutex = engine.connect().await?.mutex("m")?;
    let guard = mutex.lock().await?;
    engine.set("m", Fault::Lost)?;
    within("the lock is lost", guard.lost()).await;
    let cancelled = within("the call ends", mutex.run(|_| pending::<()>())).await;
    for lost in [guard.check(), guard.extend(BOUND), guard.release().await, cancelled] {
        assert_eq!(lost.map_err(Failure::from), Err(Failure::Lock(ErrorKind::Lost, Outcome::Unknown)));
    }
    Ok(())
}

#[tokio::test]
async fn a_shutdown_leaves_every_kind_of_lock_to_its_running_work() -> Result<()> {
    let engine = TestEngine::new();
    let other = engine.connect().await?;
    let mut locks = engine.connect().await?;
    macro_rules! check {
        ($lock:expr, $rival:ident, $within:ident, $run:ident, $detached:ident, $($argument:tt),+) => {
            let (lock, guard) = ($lock, locks.mutex("guard")?.lock().await?);
            let work = |$($argument),+| async {
                let busy = locks.shutdown(Duration::from_millis(20)).await.unwrap_err();
                assert!(busy.kind() == ErrorKind::Busy && !guard.is_valid(), "{busy}");
                SOLD
            };
            // A loss would make this an error.
            assert_eq!(lock.$run(BOUND, work).await, SOLD);
            locks.shutdown(BOUND).await?;
            until_claims(&other, 0).await;
            locks = engine.connect().await?;
        };
    }
    each_kind!(locks, check);

    let stop = async |_| locks.shutdown(Duration::from_millis(20)).await;
    let ran = locks.job("job")?.run(stop).await?;
    assert!(
        matches!(&ran, Ran::Here { output: Err(busy), unrecorded: None } if busy.kind() == ErrorKind::Busy)
    );

    let locks = engine.connect().await?;
    let cached = locks.rwlock("cached")?.cached(10 * BOUND);
    let (read, stopped) =
        tokio::join!(biased; cached.run_read(|_| tokio::task::yield_now()), locks.shutdown(BOUND));
    read.and(stopped)
}

#[test]
fn so_does_a_blocking_shutdown() -> Result<()> {
    let engine = TestEngine::new();
    let (one, two) = (blocking::connect_with(engine.connect())?, blocking::connect_with(engine.connect())?);
    let stop = |locks: &blocking::Client| locks.shutdown(Duration::from_millis(20)).unwrap_err().kind();
    assert_eq!(one.mutex("m")?.run(|_| stop(&one))?, ErrorKind::Busy);
    assert_eq!(two.all(["a", "b"])?.run_within(BOUND, |_| Result::Ok(stop(&two)))?, ErrorKind::Busy);
    one.shutdown(BOUND).and(two.shutdown(BOUND))
}

/// Starts detached work under `m` and drops its caller. The work ends when it gets a message, and drops the receiver if it is cancelled.
pub(crate) async fn abandon_work(locks: &Client) -> oneshot::Sender<()> {
    let ((start, started), (finish, finished)) = (oneshot::channel(), oneshot::channel());
    let mutex = locks.mutex("m").unwrap();
    let work = async move |_| {
        start.send(()).unwrap();
        finished.await.map_err(|_| Failure::SoldOut)
    };
    tokio::select! {
        result = mutex.run_detached(BOUND, work) => panic!("the work has ended with {result:?}"),
        _ = started => finish,
    }
}

#[tokio::test]
async fn detached_work_keeps_its_lock_without_its_caller() -> Result<()> {
    let locks = leasehold::connect("memory:").await?;
    let finish = abandon_work(&locks).await;
    assert!(locks.mutex("m")?.lock_within(Duration::from_millis(20)).await.if_free()?.is_none());
    finish.send(()).expect("the work is still running");
    locks.mutex("m")?.lock_within(BOUND).await?.release().await
}

#[tokio::test]
async fn a_loss_cancels_detached_work() -> Result<()> {
    let engine = TestEngine::new();
    let mut finish = abandon_work(&engine.connect().await?).await;
    engine.set("m", Fault::Lost)?;
    within("the work is dropped", finish.closed()).await;
    Ok(())
}

#[tokio::test]
async fn a_drop_during_the_wait_withdraws() -> Result<()> {
    let locks = leasehold::connect("memory:").await?;
    let mutex = locks.mutex("m")?;
    let rival = mutex.lock().await?;
    tokio::select! {
        result = mutex.run_detached(Duration::MAX, async |_| SOLD) => panic!("the call has ended with {result:?}"),
        () = until_claims(&locks, 2) => {}
    }
    until_claims(&locks, 1).await;
    rival.release().await
}

#[tokio::test]
async fn a_panic_of_detached_work_reaches_the_caller_and_releases() -> Result<()> {
    let locks = leasehold::connect("memory:").await?;
    let mutex = locks.mutex("m")?;
    let caller =
        tokio::spawn(
            async move { mutex.run_detached(BOUND, async |_| -> Result<()> { panic!("bug") }).await },
        );
    assert_eq!(caller.await.unwrap_err().into_panic().downcast_ref(), Some(&"bug"));
    locks.mutex("m")?.lock_within(Duration::ZERO).await?.release().await
}
