//! Cached reads.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{FutureExt, poll};
use leasehold_core::observe::What;
use leasehold_core::{ErrorKind, IfFree, Mode, RwLock};
use tokio::sync::Semaphore;

use super::LONG;
use super::support::World;
use crate::common::Told;

const BOUND: Duration = Duration::from_secs(1);

fn plain(world: &World) -> RwLock {
    world.client.rwlock("prices").unwrap()
}

/// A world whose engine replies to `join` and `leave` only when the test adds permits.
fn silent() -> (World, Arc<Semaphore>) {
    let answers = Arc::new(Semaphore::new(0));
    (World::on(|memory| Told { memory, answers: Some(answers.clone()), ..Told::default() }), answers)
}

#[tokio::test]
async fn clones_share_a_claim_and_separate_handles_do_not() {
    let world = World::new();
    let lock = plain(&world).cached(BOUND);
    let first = lock.read().await.unwrap();
    let (id, mode) = (first.id(), first.mode());
    first.release().await.unwrap();
    assert_eq!(mode, Mode::Shared);
    assert_eq!(lock.clone().try_read().await.unwrap().id(), id);
    assert_eq!(lock.read_within(LONG).await.unwrap().id(), id);
    assert_eq!(lock.run_read(async |lease| lease.id()).await.unwrap(), id);
    assert_ne!(plain(&world).cached(BOUND).read().await.unwrap().id(), id);
    assert_eq!(world.queues().await, [1], "a dropped cache releases its claim");
}

#[tokio::test]
async fn concurrent_misses_send_one_request_and_hits_none() {
    let (world, answers) = silent();
    let lock = plain(&world).cached(BOUND);
    let mut readers = join_all((0..10).map(|_| lock.read()));
    assert!(poll!(&mut readers).is_pending());
    assert_eq!(world.queues().await, [1]);
    answers.add_permits(1);
    for reader in readers.await {
        reader.unwrap().release().await.unwrap();
    }
    assert!(lock.read().await.unwrap().is_valid());
    assert_eq!(world.count(|what| matches!(what, What::Acquired { .. })), 1);
}

#[tokio::test]
async fn an_idle_claim_is_released_at_the_bound() {
    let world = World::new();
    let lock = plain(&world).cached(BOUND);
    drop(lock.read().await.unwrap());
    world.advance(BOUND / 2);
    tokio::task::yield_now().await;
    assert_eq!(world.queues().await, [1]);
    world.advance(BOUND / 2);
    world.expect_queues(&[]).await;
    assert_eq!(world.count(|what| matches!(what, What::Released { .. })), 1);
}

#[tokio::test]
async fn a_writer_waits_for_the_bound_and_the_last_reader_and_later_readers_wait_for_it() {
    let world = World::new();
    let (lock, other) = (plain(&world).cached(BOUND), plain(&world));
    drop(lock.read().await.unwrap());
    let mut writer = Box::pin(other.write());
    assert!(poll!(&mut writer).is_pending());
    let slow = lock.read().await.unwrap();
    world.advance(BOUND);
    let mut late = Box::pin(lock.read());
    assert!(poll!(&mut late).is_pending());
    tokio::task::yield_now().await;
    assert!(slow.is_valid() && poll!(&mut writer).is_pending());
    drop(slow);
    let token = writer.await.unwrap().token();
    assert!(late.await.unwrap().token() > token);
}

#[tokio::test]
async fn a_writer_on_the_same_cache_does_not_wait_for_the_bound() {
    let world = World::new();
    let lock = plain(&world).cached(LONG);
    drop(lock.read().await.unwrap());
    drop(lock.try_write().await.expect("the idle claim is evicted"));

    // A claim that is granted ahead of a waiting writer is not cached.
    let holder = plain(&world).write().await.unwrap();
    let (mut reader, mut writer) = (Box::pin(lock.read()), Box::pin(lock.write()));
    assert!(poll!(&mut reader).is_pending() && poll!(&mut writer).is_pending());
    drop(holder);
    drop(reader.await.unwrap());
    assert_eq!(world.queues().await, [1]);
    drop(writer.await.unwrap());
    let id = lock.read().await.unwrap().id();
    assert_eq!(lock.read().await.unwrap().id(), id);
}

#[tokio::test]
async fn a_lost_claim_is_not_handed_out() {
    let world = World::new();
    let lock = plain(&world).cached(LONG);
    let (one, two) = (lock.read().await.unwrap(), lock.read().await.unwrap());
    world.evict(&one).await;
    one.lost().await;
    let next = lock.read().await.unwrap();
    assert!(next.is_valid() && next.id() != one.id());
    for lost in [one, two] {
        assert_eq!(lost.release().await.unwrap_err().kind(), ErrorKind::Lost);
    }
    // The process is paused beyond the deadline, and reads before the driver has run.
    world.advance(next.remaining());
    assert!(lock.read().now_or_never().unwrap().unwrap().is_valid());
}

#[tokio::test]
async fn a_cancelled_or_stalled_reader_does_not_block_the_others() {
    for cancelled in [true, false] {
        let world = World::new();
        let lock = plain(&world).cached(LONG);
        let writer = plain(&world).write().await.unwrap();
        let (mut first, mut second) = (Box::pin(lock.read()), Box::pin(lock.read()));
        assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
        assert!(lock.try_read().await.if_free().unwrap().is_none());
        if cancelled {
            drop(first);
        } else {
            world.advance(Duration::from_secs(5));
        }
        drop(writer);
        assert!(second.await.unwrap().is_valid());
    }
}

#[tokio::test]
async fn a_timeout_behind_another_reader_does_not_report_an_outage_as_busy() {
    let (world, _answers) = silent();
    let lock = plain(&world).cached(BOUND);
    let (mut first, mut second) = (Box::pin(lock.read()), Box::pin(lock.read_within(BOUND)));
    assert!(poll!(&mut first).is_pending());
    for _ in 0..2 {
        assert!(poll!(&mut second).is_pending());
        world.advance(BOUND / 2);
    }
    assert_eq!(second.await.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn shutdown_releases_the_claim_and_ends_the_hits() {
    let world = World::new();
    let lock = plain(&world).cached(LONG);
    drop(lock.read().await.unwrap());
    world.client.shutdown(LONG).await.unwrap();
    assert!(world.queues().await.is_empty());
    assert_eq!(lock.read().await.unwrap_err().kind(), ErrorKind::Closed);
}

#[tokio::test]
async fn minimum_and_maximum_holds_are_refused() {
    let world = World::new();
    for lock in [plain(&world).at_least(BOUND).cached(BOUND), plain(&world).cached(BOUND).at_most(BOUND)] {
        let error = lock.read().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        assert!(error.to_string().contains("read without `cached`"), "{error}");
    }
}

#[test]
fn the_cache_needs_no_runtime() {
    let clock = Arc::new(super::ManualClock::default());
    let env = leasehold_core::Env { clock: clock.clone(), ..leasehold_core::Env::system() };
    let engine = leasehold_core::Memory::new(env.clone());
    let (client, driver) = leasehold_core::Client::builder(engine).env(env).build().unwrap();
    let (mut driver, other) = (Box::pin(driver.run()), client.rwlock("prices").unwrap());
    let lock = other.clone().cached(BOUND);
    drop(lock.read().now_or_never().unwrap().unwrap());
    for released in [false, true] {
        assert!(driver.as_mut().now_or_never().is_none());
        assert_eq!(other.try_write().now_or_never().unwrap().if_free().unwrap().is_some(), released);
        clock.advance(BOUND);
    }
}
