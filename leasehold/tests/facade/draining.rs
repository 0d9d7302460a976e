//! `shutdown_when_idle`.

use std::pin::Pin;
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use leasehold::observe::{Event, Observer, What};
use leasehold::testing::TestEngine;
use leasehold::{ErrorKind, IfFree, Result};
use leasehold_testkit::events::{BOUND, within};

use crate::within::{abandon_work, until_claims};

#[tokio::test]
async fn it_waits_for_work_which_may_take_further_locks() -> Result<()> {
    let engine = TestEngine::new();
    let (stopping, other) = (engine.connect().await?, engine.connect().await?);
    let finish = abandon_work(&stopping).await;
    let work = async {
        assert!(other.mutex("m")?.lock_within(Duration::from_millis(20)).await.if_free()?.is_none());
        let further = stopping.mutex("further")?.lock().await?;
        finish.send(()).expect("the work is still running");
        other.mutex("m")?.lock_within(BOUND).await?.release().await?;
        further.release().await
    };
    within("the shutdown ends", async { tokio::try_join!(stopping.shutdown_when_idle(Duration::MAX), work) })
        .await?;
    assert_eq!(stopping.mutex("m")?.lock().await.unwrap_err().kind(), ErrorKind::Closed);
    Ok(())
}

#[tokio::test]
async fn after_its_timeout_a_lock_in_use_stays_held_and_waiters_fail() -> Result<()> {
    let engine = TestEngine::new();
    let locks = engine.connect().await?;
    let mutex = locks.mutex("m")?;
    let guard = mutex.lock().await?;
    let (waited, stopped) =
        tokio::join!(mutex.lock_within(BOUND), locks.shutdown_when_idle(Duration::from_millis(20)));
    assert_eq!(waited.unwrap_err().kind(), ErrorKind::Closed);
    let busy = stopped.unwrap_err();
    assert_eq!(busy.kind(), ErrorKind::Busy);
    assert!(busy.to_string().ends_with("stop its work (lock: m)"), "{busy}");
    until_claims(&locks, 1).await;

    // A change of the faults makes the renewal due.
    let deadline = guard.deadline();
    engine.set_reachable(true);
    within("the lock is renewed", guard.renewed(deadline)).await;
    guard.check()?;
    locks.shutdown(BOUND).await?;
    assert!(!guard.is_valid());
    Ok(())
}

#[tokio::test]
async fn it_does_not_wait_for_a_cached_claim_without_readers() -> Result<()> {
    let locks = leasehold::connect("memory:").await?;
    let prices = locks.rwlock("prices")?.cached(10 * BOUND);
    drop(prices.read().await?);
    locks.shutdown_when_idle(BOUND).await
}

/// Polls its future once, in the middle of the call that wakes it, as another thread can.
struct Eager(Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>);

impl Wake for Eager {
    fn wake(self: Arc<Self>) {
        if let Some(mut future) = self.0.lock().unwrap().take() {
            _ = future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        }
    }
}

#[derive(Debug)]
struct Events(mpsc::Sender<What>);

impl Observer for Events {
    fn observe(&self, event: &Event<'_>) {
        self.0.send(event.what).unwrap();
    }
}

#[tokio::test]
async fn the_release_that_it_waits_for_is_not_reported_as_a_loss() -> Result<()> {
    for is_awaited in [true, false] {
        let (sender, events) = mpsc::channel();
        let locks = leasehold::connect("memory:").add_observer(Events(sender)).await?;
        let mutex = locks.mutex("m")?;
        let guard = mutex.lock().await?;
        let mut shutdown = Box::pin(async move { drop(locks.shutdown_when_idle(BOUND).await) });
        let eager = Arc::new(Eager(Mutex::default()));
        assert!(shutdown.as_mut().poll(&mut Context::from_waker(&Arc::clone(&eager).into())).is_pending());
        *eager.0.lock().unwrap() = Some(shutdown);
        if is_awaited {
            guard.release().await?
        } else {
            drop(guard)
        }
        let last = events.try_iter().last();
        assert!(matches!(last, Some(What::Released { .. })), "{last:?}");
        assert_eq!(mutex.lock().await.unwrap_err().kind(), ErrorKind::Closed);
    }
    Ok(())
}
