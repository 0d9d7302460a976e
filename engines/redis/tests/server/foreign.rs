//! Other lock libraries on the same key: redis-py's `Lock` and rslock. Each of them and leasehold must exclude each
//! other.

use std::process::Command;
use std::time::Duration;

use futures_util::StreamExt;
use leasehold_core::{Engine, ErrorKind, Hint, IfFree, Query, Standing};
use leasehold_testkit::redis::Redis as Server;
use leasehold_testkit::{Worker, python};
use rslock::LockManager;

use crate::support::*;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/foreign.py");

/// Starts a worker process that locks with redis-py.
fn redis_py(server: &Server) -> Worker {
    Worker::spawn(Command::new(python().unwrap()).arg(SCRIPT).arg(server.url())).unwrap()
}

async fn reply_to(worker: &mut Worker, line: &str) -> String {
    worker.say(line).unwrap();
    worker.line().await.unwrap()
}

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn redis_py_and_leasehold_exclude_each_other() {
    let server = Server::start().unwrap();
    let ours = client(&server.url(), LONG).await;
    let mut theirs = redis_py(&server);
    let lock = ours.mutex("r").unwrap();

    // By default, redis-py's lock has no TTL.
    assert_eq!(reply_to(&mut theirs, "try lock:r").await, "held");
    assert!(lock.try_lock().await.if_free().unwrap().is_none());
    assert_eq!(reply_to(&mut theirs, "release lock:r").await, "released");
    let guard = lock.try_lock().await.unwrap();
    assert_eq!(reply_to(&mut theirs, "try lock:r").await, "busy");
    assert_eq!(reply_to(&mut theirs, "try lock:r 5").await, "busy");

    // A waiter in redis-py gets the lock when leasehold releases it.
    theirs.say("lock lock:r").unwrap();
    guard.release().await.unwrap();
    assert_eq!(theirs.line().await.unwrap(), "held");
    let (waited, released) =
        tokio::join!(within("ours gets in", lock.lock()), reply_to(&mut theirs, "release lock:r"));
    assert_eq!(released, "released");
    waited.unwrap().release().await.unwrap();

    // Readers and holders of permits also exclude redis-py.
    let reader = ours.rwlock("r").unwrap().read().await.unwrap();
    assert_eq!(reply_to(&mut theirs, "try lock:r").await, "busy");
    reader.release().await.unwrap();
    let permits = ours.semaphore("r", 3).unwrap();
    let permit = permits.acquire().await.unwrap();
    assert_eq!(reply_to(&mut theirs, "try lock:r").await, "busy");
    permit.release().await.unwrap();
    assert_eq!(reply_to(&mut theirs, "try lock:r 30").await, "held");
    assert!(permits.try_acquire().await.if_free().unwrap().is_none());
    assert_eq!(reply_to(&mut theirs, "release lock:r").await, "released");
    assert_eq!(server.keys(), [""; 0]);
}

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn rslock_and_leasehold_exclude_each_other() {
    let server = Server::start().unwrap();
    let ours = client(&server.url(), LONG).await;
    let mut theirs = LockManager::new(vec![server.url()]);
    theirs.set_retry(1, Duration::ZERO);
    let lock = ours.mutex("r").unwrap();

    // rslock's value is 20 random bytes, which need not be valid text.
    let held = theirs.lock("lock:r", LONG).await.unwrap();
    assert!(lock.try_lock().await.if_free().unwrap().is_none());
    let held = theirs.extend(&held, LONG).await.unwrap();
    let (waited, ()) = tokio::join!(within("ours gets in", lock.lock()), theirs.unlock(&held));
    let guard = waited.unwrap();
    assert!(theirs.lock("lock:r", LONG).await.is_err());
    // A stale release or extension by rslock does not affect leasehold's lock.
    theirs.unlock(&held).await;
    assert!(theirs.extend(&held, LONG).await.is_err());
    assert_eq!(server.get("lock:r"), Some(guard.id().to_string()));
    guard.release().await.unwrap();
    let held = theirs.lock("lock:r", LONG).await.unwrap();
    assert!(ours.rwlock("r").unwrap().try_read().await.if_free().unwrap().is_none());
    theirs.unlock(&held).await;
    assert_eq!(server.keys(), [""; 0]);
}

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn a_foreign_lock_without_ttl_blocks_until_deleted() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    server.ask("SET lock:r theirs");
    assert_eq!(ahead(&engine.join_one(claim("r", 1)).await), 1);
    assert_eq!(ahead(&engine.join_one(claim("r", 2)).await), 2);
    match engine.look(&key("r", 1)).await {
        // The other library sends no notification, so the first waiter must poll often.
        Standing::Queued { ahead: 1, look_again, .. } => assert!(look_again <= SECOND, "{look_again:?}"),
        other => panic!("{other:?}"),
    }
    assert_eq!(ahead(&engine.look(&key("r", 2)).await), 2);
    // A shared claim must wait too, and a waiter that leaves does not touch the other library's key.
    server.ask("SET lock:s theirs");
    assert_eq!(ahead(&engine.join_one(share("s", 3, (1, 5))).await), 1);
    engine.release(&key("r", 2)).await;
    assert_eq!((server.get("lock:r").as_deref(), server.pttl("lock:r")), (Some("theirs"), -1));
    server.ask("DEL lock:r");
    token(&engine.look(&key("r", 1)).await);
}

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn waiters_are_granted_after_a_foreign_lock_ends() {
    let server = Server::start().unwrap();
    let (first, second) = (client(&server.url(), LONG).await, client(&server.url(), LONG).await);
    for end in ["it is deleted", "it expires"] {
        let set = if end == "it expires" { "SET lock:r theirs PX 300" } else { "SET lock:r theirs" };
        server.ask(set);
        let locks = [&first, &second].map(|client| client.mutex("r").unwrap());
        let waiting = tokio::spawn(async move {
            for lock in locks {
                lock.lock().await.unwrap().release().await.unwrap();
            }
        });
        if end == "it is deleted" {
            until("ours stands in the queue", async || {
                !first.inspect(Query { limit: 1, ..Query::default() }).await.unwrap().queues.is_empty()
            })
            .await;
            server.ask("DEL lock:r");
        }
        within(end, waiting).await.unwrap();
        assert_eq!(server.keys(), [""; 0]);
    }
}

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn keyspace_events_wake_the_first_waiter() {
    let server = Server::builder().option("notify-keyspace-events", "Kgx").start().unwrap();
    let engine = open(&server.url()).await;
    for (id, end) in [(1, "it is deleted"), (2, "it expires")] {
        server.ask("SET lock:r theirs");
        let mut hints = engine.watch(&key("r", id));
        assert_eq!(ahead(&engine.join_one(claim("r", id)).await), 1);
        // The test does not poll, so only the keyspace event can cause this hint.
        server.ask(if id == 1 { "DEL lock:r" } else { "PEXPIRE lock:r 1" });
        assert_eq!(within(end, hints.next()).await, Some(Hint::Look));
        until_held(&engine, &key("r", id)).await;
        engine.release(&key("r", id)).await;
    }
}

#[tokio::test]
#[ignore = "long: needs a foreign client"]
async fn an_overwritten_lock_is_lost_and_the_new_value_kept() {
    let server = Server::start().unwrap();
    let locks = client(&server.url(), SECOND).await;
    let guard = locks.mutex("r").unwrap().lock().await.unwrap();
    let reader = locks.rwlock("s").unwrap().read().await.unwrap();
    server.ask("SET lock:r theirs");
    server.ask("SET lock:s theirs");
    within("the holder hears of it", guard.lost()).await;
    within("the reader hears of it", reader.lost()).await;
    assert_eq!(guard.release().await.unwrap_err().kind(), ErrorKind::Lost);
    assert_eq!(reader.release().await.unwrap_err().kind(), ErrorKind::Lost);
    // The same holds for direct calls to the engine, with exclusive and shared holders, alone and with other claims.
    let engine = open(&server.url()).await;
    for (name, weight, others) in [("t", 3, 0), ("u", 3, 1), ("v", 1, 0), ("w", 1, 2)] {
        token(&engine.join_one(share(name, 1, (weight, 3))).await);
        for id in 2..2 + others {
            engine.join_one(share(name, id, (weight, 3))).await;
        }
        server.ask(&format!("SET lock:{name} theirs"));
        engine.release(&key(name, 1)).await;
        assert_eq!(server.get(&format!("lock:{name}")).as_deref(), Some("theirs"));
        assert_eq!(engine.look(&key(name, 1)).await, Standing::Gone);
        server.ask(&format!("SET lock:{name} theirs"));
        assert!(ahead(&engine.join_one(share(name, 9, (1, 3))).await) > 0);
        assert_eq!(server.get(&format!("lock:{name}")).as_deref(), Some("theirs"));
    }
    for name in ["r", "s", "t", "u", "v", "w"] {
        assert_eq!(
            (server.get(&format!("lock:{name}")).as_deref(), server.pttl(&format!("lock:{name}"))),
            (Some("theirs"), -1)
        );
    }
}
