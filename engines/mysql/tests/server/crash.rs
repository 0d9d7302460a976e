//! The server is killed while locks have holders and waiters.

use leasehold_testkit::crash::{failover_keeps_holder_and_waiter, holds_survive};
use leasehold_testkit::mariadb::MariaDb as Server;

use crate::support::*;

#[tokio::test]
#[ignore = "long: crash test"]
async fn acknowledged_locks_survive_a_crash() {
    let server = Server::start().unwrap();
    let url = server.url();
    let highest = holds_survive(&server, async || open(&url).await).await;
    assert!(token(&open(&url).await.join_one(claim("another", 9)).await) > highest);
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn holder_and_waiter_continue_after_a_failover() {
    let primary = Server::builder().primary().start().unwrap();
    let replica = Server::builder().start_replica_of(&primary).unwrap();
    // The URL names the replica first. The engine must skip it and find the primary.
    let both = primary.url().replace('@', &format!("@{},", replica.addr()));
    let locks = client(&both, 30 * SECOND).await;
    assert_eq!(locks.info().durability, leasehold_core::engine::Durability::AsyncReplicated);
    let fail_over = || {
        primary.kill().unwrap();
        replica.promote().unwrap();
    };
    let (held, next) = failover_keeps_holder_and_waiter(&locks, |query| replica.run(query), fail_over).await;
    next.release().await.unwrap();
    let fresh = locks.mutex("another").unwrap().lock().await.unwrap();
    assert!(fresh.token() > held, "the new primary goes on above the tokens of the old one");
}
