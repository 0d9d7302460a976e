//! Queues in a SQL database: notifications, polling, batches and many waiters.

use futures_util::StreamExt;
use leasehold_core::engine::{Refusal, Wakeups};
use leasehold_core::{Client, Engine, Hint, Manner, Result, Standing};

use super::{Database, client};
use crate::events::{BOUND, SECOND, ask, within};
use crate::requests::{One, ahead, claim, key, share, token};

/// A release notifies the waiter in another engine, and the notification carries its token.
pub async fn handoff_notifies_another_engine<E: Engine>(
    server: &impl Database,
    open: impl AsyncFn(&str) -> Result<E>,
) {
    let (one, two) = (open(&server.url()).await.unwrap(), open(&server.url()).await.unwrap());
    let first = token(&one.join_one(claim("m", 1)).await);
    ahead(&two.join_one(claim("m", 2)).await);
    let mut hints = two.watch(&key("m", 2));
    // The first hint means that the listener has started.
    assert_eq!(within("the listener starts", hints.next()).await, Some(Hint::Look));
    one.release(&key("m", 1)).await;
    let Some(Hint::Held(told)) = within("the waiter is notified", hints.next()).await else {
        panic!("not held")
    };
    assert!(told > first);
    assert_eq!(token(&two.look(&key("m", 2)).await), told);
    assert_eq!(server.query("SELECT COUNT(*) FROM distributed_locks").unwrap(), "1");
}

/// With `listen=off`, a waiter gets the lock by polling.
pub async fn waiters_poll_without_a_listener<E: Engine>(
    server: &impl Database,
    open: impl AsyncFn(&str) -> Result<E>,
) {
    let quiet = format!("{}?listen=off", server.url());
    let engine = open(&quiet).await.unwrap();
    assert_eq!(engine.info().wakeups, Wakeups::Poll);
    let (one, two) = (client(open(&quiet).await, 30 * SECOND), client(open(&quiet).await, 30 * SECOND));
    let guard = one.mutex("m").unwrap().lock().await.unwrap();
    let mutex = two.mutex("m").unwrap();
    let waits = tokio::spawn(async move { mutex.lock().await });
    guard.release().await.unwrap();
    within("the waiter polls", waits).await.unwrap().unwrap().release().await.unwrap();
}

/// An error that the engine retries is reported as transient once the timeout has passed. `inject` makes every insert into
/// `distributed_locks` fail with such an error, and the statements in `repair` undo that.
pub async fn retries_end_at_the_timeout<E: Engine>(
    server: &impl Database,
    open: impl AsyncFn(&str) -> Result<E>,
    inject: impl FnOnce(),
    repair: &str,
) {
    let engine = ask(async || open(&format!("{}?timeout=300ms", server.url())).await).await;
    inject();
    let error = within("the engine gives up", engine.try_join(claim("m", 1))).await.unwrap_err();
    assert!(error.is_transient(), "{error}");
    server.query(repair).unwrap();
    token(&ask(async || engine.try_join(claim("m", 1)).await).await);
}

/// One client holds 1,000 locks and waits for each of them, and leaves no rows behind. The statements in `all_wait` must block
/// until the server has all waiters; `check_connections` runs after that.
///
/// Both block the calling thread, so the test needs a multi-threaded runtime.
pub async fn a_thousand_holders_and_waiters<E: Engine>(
    server: &impl Database,
    open: impl AsyncFn(&str) -> Result<E>,
    all_wait: &str,
    check_connections: impl FnOnce(),
) {
    let locks = client(open(&server.url()).await, BOUND);
    let hold = |locks: Client, name: String| async move { locks.mutex(&name).unwrap().lock().await.unwrap() };
    let held: Vec<_> = (0..1000).map(|n| tokio::spawn(hold(locks.clone(), format!("{n}")))).collect();
    let mut guards = Vec::new();
    for guard in held {
        guards.push(within("all are held", guard).await.unwrap());
    }
    // Each waiter releases at once: until its first renewal, which queues behind all releases, it has only a waiter's short lease.
    let pass = |locks, name| async move { hold(locks, name).await.release().await };
    let waiting: Vec<_> = (0..1000).map(|n| tokio::spawn(pass(locks.clone(), format!("{n}")))).collect();
    server.query(all_wait).unwrap();
    check_connections();
    drop(guards);
    for waiter in waiting {
        within("each waiter gets its lock", waiter).await.unwrap().unwrap();
    }
    locks.shutdown(BOUND).await.unwrap();
    assert_eq!(server.query("SELECT COUNT(*) FROM leasehold_claim").unwrap(), "0");
    assert_eq!(server.query("SELECT COUNT(*) FROM distributed_locks").unwrap(), "0");
}

/// Each item of a batch gets its own answer, and a leave does not overtake the join of its claim.
pub async fn batch_is_answered_item_by_item<E: Engine>(
    server: &impl Database,
    open: impl AsyncFn(&str) -> Result<E>,
) {
    let engine = open(&server.url()).await.unwrap();
    let batch = [claim("m", 1), claim("n", 4), claim("m", 2), share("m", 3, (1, 2)), claim("m", 1)];
    let answers: Vec<_> = engine.join(&batch).await.into_iter().map(Result::unwrap).collect();
    let first = token(&answers[0]);
    token(&answers[1]);
    assert_eq!(ahead(&answers[2]), 1);
    assert_eq!(answers[3], Standing::Refused(Refusal::Capacity { current: 1 }));
    assert_eq!(token(&answers[4]), first, "a repeated join is the same hold");
    // A claim that joins and leaves without waiting for the answer does not stay in the queue.
    let both = key("o", 5);
    let (join, leave) = (engine.join(&[claim("o", 5)]), engine.try_leave(&both, Manner::Release));
    let (joined, left) = tokio::join!(join, leave);
    token(joined[0].as_ref().unwrap());
    left.unwrap();
    token(&engine.join_one(claim("o", 6)).await);
}
