//! A panic between a grant and the return of its guard undoes the acquisition.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use leasehold::job::{Calendar, Ran};
use leasehold::observe::{Event, Observer, What};
use leasehold::{Client, IfFree};

const HOUR: Duration = Duration::from_secs(3600);

/// Panics at one grant, after this many others.
#[derive(Debug)]
struct Panicking(AtomicUsize);

impl Observer for Panicking {
    fn observe(&self, event: &Event<'_>) {
        assert!(!matches!(event.what, What::Acquired { .. }) || self.0.fetch_sub(1, Relaxed) != 0);
    }
}

async fn acquire(locks: Client, kind: &str) -> leasehold::Result<()> {
    match kind {
        "mutex" => drop(locks.mutex("a")?.at_least(HOUR).lock().await?),
        "permit" => drop(locks.semaphore("a", 1)?.at_least(HOUR).acquire().await?),
        "all" => drop(locks.all(["a", "b"])?.at_least(HOUR).lock().await?),
        "pool" => drop(locks.pool("a", ["x"])?.at_least(HOUR).lock().await?),
        _ => drop(locks.mutex("a")?.reserve(HOUR).await?),
    }
    Ok(())
}

#[tokio::test]
async fn a_panicking_observer_leaves_no_minimum_hold() {
    for kind in ["mutex", "permit", "all", "pool", "reservation"] {
        let observer = Panicking(usize::from(kind == "all").into());
        let locks = leasehold::connect("memory:").add_observer(observer).await.unwrap();
        assert!(tokio::spawn(acquire(locks.clone(), kind)).await.unwrap_err().is_panic());
        for name in ["a", "b", "a/x"] {
            let guard = locks.mutex(name).unwrap().lock_within(Duration::from_secs(60)).await.if_free();
            assert!(guard.unwrap().is_some(), "{kind} has left `{name}` taken");
        }
    }
}

#[tokio::test]
async fn a_panicking_handler_of_warnings_leaves_no_start_of_a_job() {
    let locks = leasehold::connect("memory:").await.unwrap();
    let job = |cron| locks.job("undone").unwrap().schedule(Calendar::new(cron, Some("UTC")).unwrap());
    drop(job("1 0 29 2 *").run(async |_| Err::<(), _>(())).await.unwrap());
    // The new schedule causes a warning, after the start has been recorded.
    leasehold::warnings::set_handler(|warning| assert!(!warning.contains("`undone`")));
    let changed = job("*/2 * * * *").at_least(HOUR).timeout(Duration::from_secs(60));
    let first = changed.clone();
    assert!(
        tokio::spawn(async move { first.run(|_| async { Ok::<_, ()>(()) }).await })
            .await
            .unwrap_err()
            .is_panic()
    );
    assert_eq!(changed.history().await.unwrap().runs().len(), 1);
    assert!(matches!(changed.run(async |_| Ok::<_, ()>(())).await.unwrap(), Ran::Here { .. }));
}
