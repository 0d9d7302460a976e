//! The engine stays inside the server's limits.

use leasehold_core::{Claim, Engine, Meta};
use leasehold_testkit::mariadb::MariaDb as Server;

use crate::support::*;

#[tokio::test]
#[ignore = "long: a queue of 10,000 claims"]
async fn a_writer_hands_over_to_a_full_queue_of_readers() {
    let server = Server::start().unwrap();
    let engine = open(&format!("{}?timeout=100s", server.url())).await;
    let writer = Claim { ttl: 600 * SECOND, at_least: SECOND / 1000, ..share("m", 1, (10_000, 10_000)) };
    token(&engine.join_one(&writer).await);
    // Waiters expire within seconds, so they are inserted directly, with the writer's deadline.
    server
        .run(
            "INSERT INTO leasehold_claim
             SELECT name, c.seq + n.seq, UNHEX(MD5(n.seq)), peer, capacity, 1, ttl, 0, joined, deadline, 0, FALSE, FALSE, owner, NULL
               FROM leasehold_claim c, seq_1_to_9999 n",
        )
        .unwrap();
    engine.release(&writer).await;
    assert_eq!(server.run("SELECT SUM(held), COUNT(*) FROM leasehold_claim").unwrap(), "9999\t9999");
}

#[tokio::test]
async fn requests_succeed_without_prepared_statements_and_in_small_packets() {
    let limits = Server::builder().option("max-prepared-stmt-count", "0").option("max-allowed-packet", "64K");
    let server = limits.start().unwrap();
    let engine = open(&format!("{}?timeout=60s", server.url())).await;
    token(&engine.join_one(claim("m", 1)).await);
    engine.release(&key("m", 1)).await;
    let meta = Meta { owner: "test".into(), payload: Some("p".repeat(1024).into()) };
    let claims: Vec<_> =
        (0..40).map(|n| Claim { meta: meta.clone(), ..claim(&format!("{n}"), 10 + n) }).collect();
    for held in engine.join(&claims).await {
        token(&held.unwrap());
    }
}
