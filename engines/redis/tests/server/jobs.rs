//! Job records.

use leasehold_core::{Engine, ErrorKind, Name, Outcome, Query};
use leasehold_testkit::jobs::{belong_to_the_lock_space, create, records, warning};
use leasehold_testkit::proxy::redis::{Relay, Rule};
use leasehold_testkit::redis::Redis as Server;

use crate::support::*;

#[tokio::test]
async fn each_prefix_has_its_records_under_the_documented_acl() {
    let server = Server::start().unwrap();
    server.ask(&format!("ACL SETUSER app on >secret {}", rights("~lock:")));
    let one = open(&format!("redis://app:secret@{}?timeout=60s", server.addr())).await;
    let no_prefix = open(&format!("{}?timeout=60s&prefix=", server.url())).await;
    belong_to_the_lock_space(&one, &no_prefix).await;
    assert_eq!(server.pttl("leasehold:{job}"), -1);
    no_prefix.join(&[claim("leasehold:{job}", 1)]).await.remove(0).unwrap_err();

    server.ask("CONFIG SET appendonly no");
    assert!(warning(&one).await.unwrap().contains("`appendonly yes`"));
    server.ask("CONFIG SET appendonly yes");
    assert_eq!(warning(&one).await, None);
    server.ask("CONFIG SET maxmemory 1gb");
    server.ask("CONFIG SET maxmemory-policy allkeys-lru");
    assert!(warning(&one).await.unwrap().contains("allkeys-lru"));
    server.ask("ACL SETUSER app -info");
    assert!(warning(&one).await.unwrap().contains("`+info`"));
}

#[tokio::test]
async fn a_listing_needs_only_one_of_hscan_and_hkeys() {
    let server = Server::start().unwrap();
    let engine = open(&format!("{}?timeout=60s", server.url())).await;
    create(&open(&format!("{}?timeout=60s&prefix=other:", server.url())).await, "a1", "record").await;
    for name in ["a2", "b"] {
        create(&engine, name, "record").await;
    }
    let (store, query) = (engine.jobs().unwrap(), Query { prefix: "a".into(), limit: 9, ..Query::default() });
    for rights in ["-hkeys", "+hkeys -hscan"] {
        server.ask(&format!("ACL SETUSER default {rights}"));
        assert_eq!(
            store.list(&query, None).await.unwrap().records,
            [(Name::new("a2").unwrap(), "record".into())]
        );
    }
    server.ask("ACL SETUSER default -hkeys");
    assert_eq!(store.list(&query, None).await.unwrap_err().kind(), ErrorKind::Denied);
}

#[tokio::test]
async fn a_listing_fails_on_a_wrong_type_or_a_replica() {
    let server = Server::start().unwrap();
    let store = open(&format!("{}?timeout=60s", server.url())).await.jobs().unwrap();
    let failure =
        async || store.list(&Query { limit: 1, ..Query::default() }, None).await.unwrap_err().kind();
    server.ask("SET leasehold:{job} x");
    assert_eq!(failure().await, ErrorKind::Corrupt);
    server.ask("FLUSHALL");
    server.ask("REPLICAOF 127.0.0.1 0");
    assert_eq!(failure().await, ErrorKind::Unavailable);
}

#[tokio::test]
async fn with_wait_replicas_an_unreplicated_deletion_fails() {
    let master = Server::start().unwrap();
    create(&open(&format!("{}?timeout=60s", master.url())).await, "job", "ran").await;
    let unreplicated =
        ask(async || try_open(&format!("{}?wait_replicas=1&timeout=400ms", master.url())).await).await;
    let (store, name) = (unreplicated.jobs().unwrap(), Name::new("job").unwrap());
    let unknown = store.swap(&name, Some("ran"), None).await.unwrap_err();
    assert_eq!((unknown.kind(), unknown.outcome()), (ErrorKind::Unavailable, Outcome::Unknown));
    assert_eq!(store.read(&name).await.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn a_listing_reads_many_records_in_small_steps() {
    let server = Server::start().unwrap();
    let fill = r"for n = 1, 100000 do redis.call('HSET', KEYS[1], 'lock:\n[order]/' .. n, 'ran') end";
    server.command(["EVAL", fill, "1", "leasehold:{job}"]).unwrap();
    let store = open(&format!("{}?timeout=60s", server.url())).await.jobs().unwrap();
    // The server now closes a connection that gets all names in one reply.
    server.command(["CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0"]).unwrap();
    for (prefix, count) in [("[order]/9999", 11), ("[order]/", 1000), ("o", 0)] {
        let page =
            store.list(&Query { prefix: prefix.into(), after: None, limit: 1000 }, None).await.unwrap();
        assert_eq!((page.records.len(), page.next.is_some()), (count, count == 1000), "{prefix}");
    }
}

#[tokio::test]
async fn a_job_is_warned_of_the_real_risks_if_scripts_may_not_run_info() {
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr()).await.unwrap();
    relay.play(Rule::NotInScripts("INFO"));
    let engine = open(&format!("redis://{}?timeout=60s", relay.addr())).await;
    assert!(warning(&engine).await.unwrap().contains("set `appendonly yes`"));
    server.ask("CONFIG SET appendonly yes");
    assert_eq!(warning(&engine).await, None);
    create(&engine, "job", "ran").await;
    assert_eq!(records(&engine).await.len(), 1);
}
