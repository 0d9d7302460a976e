//! Large requests and replies stay inside the server's default limits.

use leasehold_core::{Claim, Engine, ErrorKind, Leave, Manner, Meta, Query};
use leasehold_testkit::redis::Redis as Server;

use crate::support::*;

/// The server closes a subscribed connection whose unsent replies exceed 32 MB.
#[tokio::test]
async fn a_listing_larger_than_the_output_buffer_keeps_the_connection() {
    let server = Server::start().unwrap();
    let engine = open(&format!("{}?timeout=1m", server.url())).await;
    let meta = Meta { owner: "o".repeat(60_000).into(), payload: None };
    let reader =
        |id| Claim { ttl: LONG, meta: meta.clone(), ..share(&format!("r{}", id % 100), id, (1, 10)) };
    for id in 0..700 {
        token(&engine.join_one(reader(id)).await);
    }
    // The first listing loads the script.
    engine.names("r99", 1).await;
    let page = engine.inspect(Query { limit: 100, ..Query::default() }, None).await.unwrap();
    assert_eq!(page.queues.iter().map(|queue| queue.claims.len()).sum::<usize>(), 700);
}

/// Millions of waiters may give up during a long hold. If the release ran one command for each of them, it would block
/// the server for seconds.
#[tokio::test]
async fn a_release_does_not_visit_every_waiter_that_gave_up() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock_at(4_000_000_000_000_000).unwrap();
    let engine = open(&format!("{}?timeout=1m", server.url())).await;
    token(&engine.join_one(share("r", 1, (9, 9))).await);
    let readers: Vec<_> = (2..=1500).map(|id| share("r", id, (1, 9))).collect();
    assert!(engine.join(&readers).await.iter().all(Result::is_ok));
    let gave_up = readers.iter().filter(|reader| reader.id.0 % 400 != 0);
    let leaves: Vec<_> =
        gave_up.map(|reader| Leave { claim: reader.key(), manner: Manner::Release }).collect();
    assert!(engine.leave(&leaves).await.iter().all(Result::is_ok));
    server.ask("CONFIG RESETSTAT");
    engine.release(&key("r", 1)).await;
    let stats = server.ask("INFO commandstats");
    let calls = stats.text().lines().find_map(|line| line.strip_prefix("cmdstat_hget:calls=")).unwrap();
    assert!(calls.split(',').next().unwrap().parse::<u32>().unwrap() < 200, "{calls}");
    for id in [400, 800, 1200] {
        token(&engine.look(&key("r", id)).await);
    }
    token(&engine.join_one(share("r", 2000, (1, 9))).await);
}

#[tokio::test]
async fn a_server_without_a_free_connection_is_unavailable() {
    let server = Server::start().unwrap();
    let mut admin = server.connect().unwrap();
    admin.command(["CONFIG", "SET", "maxclients", "1"]).unwrap();
    let error = try_open(&server.url()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
}
