//! Lock names with unusual characters, and listing locks with `inspect`.

use leasehold_core::{Engine, Name, Query};
use leasehold_testkit::redis::Redis as Server;

use crate::support::*;

#[tokio::test]
async fn unusual_names_work_and_leave_no_key_behind() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    for (n, name) in (1..).zip(&leasehold_testkit::names::unusual()) {
        // Covers both stored forms: first an uncontended claim, then a queue with a waiter.
        token(&engine.join_one(claim(name, n)).await);
        assert_eq!(server.get(&format!("lock:{name}")), Some(hex(n)), "{name:?}");
        ahead(&engine.join_one(claim(name, 1000 + n)).await);
        engine.release(&key(name, n)).await;
        token(&engine.look(&key(name, 1000 + n)).await);
        engine.release(&key(name, 1000 + n)).await;
    }
    assert_eq!(server.keys(), [""; 0]);
}

#[tokio::test]
async fn an_exact_query_skips_longer_names() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    for (id, name) in (1..).zip(["a/b", "ab", "b"]) {
        engine.join_one(claim(name, id)).await;
    }
    let exactly = Query::exactly(&Name::new("a").unwrap());
    let free = engine.inspect(exactly.clone(), None).await.unwrap();
    assert!(free.queues.is_empty(), "nobody has looked through the database: {free:?}");
    let next = engine.inspect(Query { after: free.next, ..exactly.clone() }, None).await.unwrap();
    assert_eq!(next.queues[0].name.as_str(), "a/b");
    engine.join_one(claim("a", 9)).await;
    let found = engine.inspect(exactly, None).await.unwrap();
    assert_eq!((found.queues.len(), found.queues[0].name.as_str()), (1, "a"));
    assert_eq!(engine.names("a", 10).await, ["a", "a/b", "ab"]);
}

#[tokio::test]
async fn pages_follow_each_other_without_gaps() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let names: Vec<String> = (0..250).map(|n| format!("p/{n:03}")).collect();
    let claims: Vec<_> = (1..).zip(&names).map(|(id, name)| claim(name, id)).collect();
    assert!(engine.join(&claims).await.iter().all(Result::is_ok));
    engine.join_one(claim("q", 1)).await;
    let (mut seen, mut after) = (Vec::new(), None);
    loop {
        let page = engine.inspect(Query { prefix: "p/".into(), after, limit: 60 }, None).await.unwrap();
        assert!(page.queues.len() <= 60);
        seen.extend(page.queues.iter().map(|queue| queue.name.to_string()));
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    assert_eq!(seen, names);
}

#[tokio::test]
async fn strings_of_other_programs_are_not_listed() {
    let server = Server::start().unwrap();
    // With an empty prefix, a lock's key cannot be told from other programs' keys by its name.
    let engine = open(&format!("{}?prefix=", server.url())).await;
    let others = ["0".repeat(32), hex(7), format!("{}leasehold:", hex(7)), "x".repeat(100_000)];
    for n in 0..2000 {
        server.ask(&format!("SET other/{n} {}", others[n % others.len()]));
    }
    server.ask("LPUSH list odd");
    for (id, name) in (1..).zip(["a", "other/x", "z"]) {
        token(&engine.join_one(claim(name, id)).await);
    }
    assert_eq!(engine.names("", 10).await, ["a", "other/x", "z"]);
    assert_eq!(engine.names("other", 10).await, ["other/x"]);
}

#[tokio::test]
async fn inspect_shows_holders_and_waiters() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let mut writer = share("r", 1, (3, 3));
    writer.meta.payload = Some("a \u{1F600}".into());
    let held = token(&engine.join_one(writer.clone()).await);
    for id in [2, 3] {
        engine.join_one(share("r", id, (1, 3))).await;
    }
    let page = engine.inspect(Query { limit: 10, ..Query::default() }, None).await.unwrap();
    let queue = &page.queues[0];
    assert_eq!((queue.capacity, queue.claims.len(), page.queues.len()), (3, 3, 1));
    assert_eq!((queue.claims[0].token, &queue.claims[0].meta), (Some(held), &writer.meta));
    assert!(queue.claims[1].token.is_none() && queue.claims[1].id.0 == 2 && queue.claims[2].id.0 == 3);
    assert!(
        queue.claims[0].ttl_left <= 30 * SECOND + SECOND / 500 && queue.claims[1].ttl_left <= 5 * SECOND * 2
    );
    engine.try_leave(&key("r", 1), leasehold_core::Manner::Revoke).await.unwrap();
    let page = engine.inspect(Query { limit: 10, ..Query::default() }, None).await.unwrap();
    assert!(page.queues[0].claims[0].revoked);
}

#[tokio::test]
async fn a_lock_of_another_client_is_shown() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    server.ask("SET lock:r some-\\xff PX 100000");
    let page = engine.inspect(Query::exactly(&Name::new("r").unwrap()), None).await.unwrap();
    let other = &page.queues[0].claims[0];
    insta::assert_snapshot!(other.meta.owner, @r"another client (`lock:r` is `some-\\xff`)");
    assert!(other.ttl_left <= 100 * SECOND && other.token.is_none());
    // The other client's lock is also shown when a leasehold claim waits behind it.
    assert_eq!(ahead(&engine.join_one(claim("r", 1)).await), 1);
    let page = engine.inspect(Query::exactly(&Name::new("r").unwrap()), None).await.unwrap();
    let owners: Vec<&str> = page.queues[0].claims.iter().map(|claim| &*claim.meta.owner).collect();
    assert_eq!(owners.len(), 2, "{owners:?}");
    assert!(owners[0].starts_with("another client"));
}

/// Without a prefix, a lock's name is its key, so it could collide with a token counter.
#[tokio::test]
async fn a_reserved_key_is_refused_as_a_lock_name() {
    let server = Server::start().unwrap();
    let engine = open(&format!("{}?prefix=", server.url())).await;
    token(&engine.join_one(claim("m", 1)).await);
    let counter = server.counter();
    let error = engine.try_join(claim(&counter, 2)).await.unwrap_err();
    assert_eq!(error.kind(), leasehold_core::ErrorKind::InvalidInput, "{error}");
    token(&engine.join_one(claim("leasehold:", 3)).await);
}
