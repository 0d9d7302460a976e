//! Sharing advisory locks with other programs and with other leasehold clients.

use leasehold_core::engine::Query;
use leasehold_core::{Engine, Name};
use leasehold_testkit::postgres::Postgres as Server;
use sqlx::Connection;
use sqlx::postgres::{PgAdvisoryLock, PgConnection};

use super::*;
use crate::support::{ahead, claim, key, share, token, until, within};

const ALL: u32 = leasehold_core::claim::CAPACITY_MAX;

#[tokio::test]
async fn sqlx_and_leasehold_exclude_each_other() {
    let server = Server::start().unwrap();
    let engine = open(&url(&server)).await;
    let mut theirs = PgConnection::connect(&server.url()).await.unwrap();
    for name in ["m", "a longer name, with Ünïcode", ""] {
        let lock = PgAdvisoryLock::new(name);
        let Ok(ours) = Name::new(name) else { continue };
        let guard = lock.acquire(&mut theirs).await.unwrap();
        ahead(&engine.join_one(claim(name, 1)).await);
        // The engine notifies the waiter without being polled.
        let mut hints = engine.watch(&key(name, 1));
        guard.release_now().await.unwrap();
        within("we are told", futures_util::StreamExt::next(&mut hints)).await;
        token(&engine.look(&key(name, 1)).await);
        assert!(lock.try_acquire(&mut theirs).await.unwrap().is_right(), "{ours} is ours");
        engine.release(&key(name, 1)).await;
        let guard = lock.try_acquire(&mut theirs).await.unwrap().left().expect("it is free");
        guard.release_now().await.unwrap();
    }
}

#[tokio::test]
async fn numeric_names_are_keys_only_on_request() {
    let server = Server::start().unwrap();
    let (plain, numeric) = (open(&url(&server)).await, open(&format!("{}?keys=number", url(&server))).await);
    for (id, name) in (1..).zip(["4200", "#7", "0", "-9223372036854775808", "1,2", "-1,2147483647"]) {
        let is_free = || {
            server.sql(&format!("SELECT pg_try_advisory_xact_lock({})", name.replace('#', ""))).unwrap()
                == "t"
        };
        token(&plain.join_one(claim(name, id)).await);
        assert!(is_free(), "{name}");
        token(&numeric.join_one(claim(name, id)).await);
        assert!(!is_free(), "{name}");
        numeric.release(&key(name, id)).await;
        assert!(is_free(), "{name}");
    }
    for (id, name) in (10..).zip(["report", "2027-01-02"]) {
        token(&plain.join_one(claim(name, id)).await);
        ahead(&numeric.join_one(claim(name, id)).await);
    }
    for name in ["9223372036854775808", "1,2147483648", "(1, 2)", "1,2,3", "7810774602817235315"] {
        let error = numeric.join(&[claim(name, 20)]).await.remove(0).unwrap_err();
        assert!(error.to_string().contains("such as `4200`"), "{name}: {error}");
    }
}

#[tokio::test]
async fn madelson_names_lock_the_expected_keys() {
    let server = Server::start().unwrap();
    let engine = open(&format!("{}?keys=madelson", url(&server))).await;
    // The four forms of key: a packed ASCII name, one hexadecimal number, two hexadecimal numbers, and the SHA-1 of the
    // name.
    let locked = "SELECT string_agg(concat_ws(' ', classid, objid, objsubid), ', ') FROM pg_locks WHERE locktype = 'advisory'";
    for (nth, (name, expected)) in [
        ("a", "3271557119 4294967295 2"),
        ("00000000000000ff", "0 255 1"),
        ("00000001,ffffffff", "1 4294967295 2"),
        ("abcdefghij", "3937879459 2686029014 1"),
    ]
    .into_iter()
    .enumerate()
    {
        token(&engine.join_one(claim(name, nth as u128 + 1)).await);
        assert_eq!(server.sql(locked).unwrap(), expected, "{name}");
        engine.release(&key(name, nth as u128 + 1)).await;
    }
    // Two names that map to the same key are one lock.
    token(&engine.join_one(claim("00000000000000ff", 10)).await);
    ahead(&engine.join_one(claim("00000000000000FF", 11)).await);
}

#[tokio::test]
async fn readers_share_across_clients_and_queue_behind_a_writer() {
    let server = Server::start().unwrap();
    let (one, two) = (open(&url(&server)).await, open(&url(&server)).await);
    let reader = |id| share("rw", id, (1, ALL));
    let first = token(&one.join_one(reader(1)).await);
    token(&two.join_one(reader(2)).await);
    token(&one.join_one(reader(3)).await);
    // Once another client's writer waits in the server, a new reader may not join this client's existing readers.
    ahead(&two.join_one(share("rw", 4, (ALL, ALL))).await);
    two.release(&key("rw", 2)).await;
    let mut hints = two.watch(&key("rw", 4));
    let waiting = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted";
    until_query(&server, waiting, "1").await;
    ahead(&one.join_one(reader(5)).await);
    one.release(&key("rw", 1)).await;
    one.release(&key("rw", 3)).await;
    within("the writer is told", futures_util::StreamExt::next(&mut hints)).await;
    let writes = token(&two.look(&key("rw", 4)).await);
    assert!(writes > first);
    ahead(&one.look(&key("rw", 5)).await);
    two.release(&key("rw", 4)).await;
    within("the reader gets in", async {
        loop {
            if let leasehold_core::Standing::Held { token, .. } = one.look(&key("rw", 5)).await {
                assert!(token > writes);
                break;
            }
        }
    })
    .await;
}

#[tokio::test]
async fn foreign_locks_are_listed_by_key_or_requested_name() {
    let server = Server::start().unwrap();
    let (one, two) = (open(&url(&server)).await, open(&url(&server)).await);
    token(&one.join_one(claim("m", 1)).await);
    let shown = two.inspect(Query::exactly(&Name::new("m").unwrap()), None).await.unwrap();
    assert!(shown.queues[0].claims[0].is_foreign());
    assert!(shown.queues[0].claims[0].meta.owner.starts_with("leasehold pid "), "{shown:?}");
    let all = two.inspect(Query { prefix: String::new(), after: None, limit: 10 }, None).await.unwrap();
    assert!(all.queues.len() == 1 && all.queues[0].name.as_str().starts_with('#'), "{all:?}");
    let own = one.inspect(Query { prefix: String::new(), after: None, limit: 10 }, None).await.unwrap();
    assert_eq!((own.queues.len(), own.queues[0].name.as_str()), (1, "m"));
}

#[tokio::test]
async fn waits_restart_only_if_they_block_a_concurrent_index() {
    let server = Server::builder().option("log_statement", "all").start().unwrap();
    server.sql("CREATE TABLE orders (id int)").unwrap();
    let guard = client(&url(&server)).await.mutex("migrate").unwrap().lock().await.unwrap();
    let mut waiters = Vec::new();
    for _ in 0..3 {
        let mutex = client(&url(&server)).await.mutex("migrate").unwrap();
        waiters.push(tokio::spawn(async move { mutex.lock().await?.release().await }));
    }
    let waiting = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted";
    until_query(&server, waiting, "3").await;
    until("a waiter checks twice", async || server.log().matches("WITH waits AS").count() > 3).await;
    assert!(!server.log().contains("pg_cancel_backend"));

    let mut migration = PgConnection::connect(&server.url()).await.unwrap();
    let index = sqlx::raw_sql("CREATE INDEX CONCURRENTLY ON orders (id)").execute(&mut migration);
    within("the index is built", index).await.unwrap();
    until_query(&server, waiting, "3").await;
    guard.release().await.unwrap();
    for waiter in waiters {
        within("the waiter gets the lock", waiter).await.unwrap().unwrap();
    }
}
