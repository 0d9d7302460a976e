//! The server is killed while locks have holders and waiters.

use leasehold_testkit::crash::{a_lost_hold_is_fenced, failover_keeps_holder_and_waiter, holds_survive};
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

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_holder_lost_in_a_failover_is_fenced() {
    let primary = Server::builder().primary().start().unwrap();
    let replica = Server::builder().start_replica_of(&primary).unwrap();
    let both = primary.url().replace('@', &format!("@{},", replica.addr()));
    // With this TTL, the first client does not renew for 200 s, and considers its lease valid all that time.
    let (first, second) = (client(&both, 600 * SECOND).await, client(&both, 600 * SECOND).await);
    let all_made = "SELECT COUNT(*) FROM leasehold_schema";
    until("the replica has the tables", async || replica.run(all_made).is_ok_and(|message| message == "1"))
        .await;
    replica.run("STOP SLAVE").unwrap();

    // The server logs a sequence a thousand values ahead. Advance it further than that, so that the holder's token exceeds
    // the replica's counter.
    primary.run("SELECT NEXTVAL(leasehold_token) FROM seq_1_to_5000").unwrap();
    let lose = || {
        primary.kill().unwrap();
        replica.promote().unwrap();
        let holds = "SELECT COUNT(*) FROM distributed_locks";
        assert_eq!(replica.run(holds).unwrap(), "0", "the hold is lost");
    };
    a_lost_hold_is_fenced(&first, &second, lose).await;
}
