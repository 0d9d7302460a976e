//! What `shutdown` waits for.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::{Told, queue_lengths};
use crate::together::ManualClock;
use futures_util::FutureExt;
use leasehold_core::observe::{Event, Observer, What};
use leasehold_core::{ClaimId, Client, Env, ErrorKind, IfFree, Memory, Outcome};
use tokio::sync::Semaphore;

const LONG: Duration = Duration::from_secs(3600);

/// An engine that answers as often as it is allowed to, and a client of it.
fn slow() -> (Told, Arc<Semaphore>, Client) {
    let answers = Arc::new(Semaphore::new(0));
    let told = Told { answers: Some(Arc::clone(&answers)), ..Told::default() };
    let client = Client::new(told.clone()).unwrap();
    (told, answers, client)
}

#[tokio::test]
async fn shutdown_lets_go_of_everything() {
    let engine = Memory::new(Env::system());
    let (client, other) = (Client::new(engine.clone()).unwrap(), Client::new(engine).unwrap());
    let guard = client.mutex("held").unwrap().lock().await.unwrap();
    let waiting = tokio::spawn({
        let lock = other.mutex("held").unwrap();
        async move { lock.lock().await.unwrap() }
    });
    client.shutdown(Duration::from_secs(5)).await.unwrap();
    guard.lost().await;
    assert_eq!(client.mutex("x").unwrap().lock().await.unwrap_err().kind(), ErrorKind::Closed);
    let _theirs = waiting.await.unwrap();
}

/// Who was let go of, in that order.
#[derive(Clone, Default, Debug)]
struct Released(Arc<Mutex<Vec<ClaimId>>>);

impl Observer for Released {
    fn observe(&self, event: &Event<'_>) {
        if let What::Released { .. } | What::Withdrawn { .. } = event.what {
            self.0.lock().unwrap().push(event.id);
        }
    }
}

/// Or it would hold for a moment, after what it waited for has ended.
#[tokio::test]
async fn shutdown_lets_go_of_those_who_wait_first() {
    let released = Released::default();
    let client =
        Client::builder(Memory::new(Env::system())).observer(Arc::new(released.clone())).spawn().unwrap();
    let lock = client.mutex("m").unwrap();
    // Its renewal is due before anything of the other's.
    let guard = client.mutex("m").unwrap().ttl(Duration::from_secs(1)).lock().await.unwrap();
    let mut waiting = pin!(lock.lock());
    assert!(waiting.as_mut().now_or_never().is_none());
    client.shutdown(LONG).await.unwrap();
    assert_eq!(waiting.await.unwrap_err().kind(), ErrorKind::Closed);
    let released = released.0.lock().unwrap();
    assert_eq!((released.len(), released.last()), (2, Some(&guard.id())));
}

#[tokio::test]
async fn shutdown_waits_for_a_join_in_flight_and_for_its_undoing() {
    let (engine, answers, client) = slow();
    let lock = client.mutex("m").unwrap();
    let mut locking = pin!(lock.lock());
    assert!(locking.as_mut().now_or_never().is_none());
    assert_eq!(queue_lengths(&engine).await, [1], "the engine has it and has not said so");
    let mut closing = pin!(client.shutdown(LONG));
    assert!(closing.as_mut().now_or_never().is_none());
    answers.add_permits(1);
    assert_eq!(locking.await.unwrap_err().kind(), ErrorKind::Closed);
    assert!(closing.as_mut().now_or_never().is_none(), "the release is not confirmed");
    answers.add_permits(1);
    closing.await.unwrap();
    assert!(queue_lengths(&engine).await.is_empty());
}

#[tokio::test]
async fn shutdown_waits_for_a_join_that_nobody_awaits_any_more() {
    let (engine, answers, client) = slow();
    let lock = client.mutex("m").unwrap();
    {
        let mut locking = pin!(lock.lock());
        assert!(locking.as_mut().now_or_never().is_none());
    }
    let mut closing = pin!(client.shutdown(LONG));
    assert!(closing.as_mut().now_or_never().is_none());
    answers.add_permits(2);
    closing.await.unwrap();
    assert!(queue_lengths(&engine).await.is_empty());
}

#[tokio::test]
async fn an_abandoned_join_is_withdrawn_after_a_pause_longer_than_its_ttl() {
    let (clock, answers) = (Arc::new(ManualClock::default()), Arc::new(Semaphore::new(0)));
    let engine = Told { answers: Some(Arc::clone(&answers)), ..Told::default() };
    let env = Env { clock: clock.clone(), ..Env::system() };
    let client = Client::builder(engine.clone()).env(env).ttl(LONG).spawn().unwrap();
    assert!(client.mutex("m").unwrap().lock().now_or_never().is_none());
    assert_eq!(queue_lengths(&engine).await, [1]);
    // Only the client's clock advances, so the claim is as young as if it had been sent after the pause.
    clock.advance(2 * LONG);
    answers.add_permits(2);
    client.shutdown(LONG).await.unwrap();
    assert!(queue_lengths(&engine).await.is_empty());
}

#[tokio::test]
async fn shutdown_waits_for_a_release_in_flight() {
    let (_engine, answers, client) = slow();
    answers.add_permits(1);
    let guard = client.mutex("m").unwrap().lock().await.unwrap();
    let mut releasing = pin!(guard.release());
    assert!(releasing.as_mut().now_or_never().is_none());
    let mut closing = pin!(client.shutdown(LONG));
    assert!(closing.as_mut().now_or_never().is_none());
    answers.add_permits(1);
    releasing.await.unwrap();
    closing.await.unwrap();
}

#[tokio::test]
async fn shutdown_says_what_was_not_confirmed_in_time() {
    let (_engine, _answers, client) = slow();
    let lock = client.mutex("m").unwrap();
    let mut locking = pin!(lock.lock());
    assert!(locking.as_mut().now_or_never().is_none());
    let error = client.shutdown(Duration::from_millis(20)).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown));
    insta::assert_snapshot!(error);
}

#[tokio::test]
async fn shutdown_does_not_wait_for_a_driver_that_has_gone() {
    let (client, driver) = Client::builder(Memory::new(Env::system())).build().unwrap();
    let _guard = client.mutex("m").unwrap().lock().await.unwrap();
    let mut closing = pin!(client.shutdown(LONG));
    assert!(closing.as_mut().now_or_never().is_none());
    drop(driver);
    for error in [closing.await.unwrap_err(), client.shutdown(LONG).await.unwrap_err()] {
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown));
    }
}

#[tokio::test]
async fn what_is_dropped_after_the_driver_has_gone_is_released() {
    let engine = Memory::new(Env::system());
    let (client, driver) = Client::builder(engine.clone()).build().unwrap();
    let guard = client.mutex("m").unwrap().lock().await.unwrap();
    drop(driver);
    drop(guard);
    let other = Client::new(engine).unwrap().mutex("m").unwrap();
    assert!(other.lock_within(Duration::from_secs(5)).await.if_free().unwrap().is_some());
}
