//! The database is killed while locks are held and waited for.

use leasehold_testkit::crash::{a_lost_hold_is_fenced, failover_keeps_holder_and_waiter, holds_survive};
use leasehold_testkit::mariadb::MariaDb as Server;

use crate::support::*;

#[tokio::test]
#[ignore = "long: crash test"]
async fn no_acknowledged_hold_is_given_away_by_a_crash() {
    let server = Server::start().unwrap();
    let url = server.url();
    let highest = holds_survive(&server, async || open(&url).await).await;
    assert!(token(&open(&url).await.join_one(claim("another", 9)).await) > highest);
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn after_a_fail_over_who_holds_and_who_waits_go_on_at_the_new_primary() {
    let primary = Server::builder().primary().start().unwrap();
    let replica = Server::builder().start_replica_of(&primary).unwrap();
    // The replica is named first: it takes no writes, so the primary is found.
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
async fn a_fail_over_that_loses_a_hold_lets_another_in_and_a_fence_refuses_the_first() {
    let primary = Server::builder().primary().start().unwrap();
    let replica = Server::builder().start_replica_of(&primary).unwrap();
    let both = primary.url().replace('@', &format!("@{},", replica.addr()));
    // The first asks again after 200 s: it believes as long as that.
    let (first, second) = (client(&both, 600 * SECOND).await, client(&both, 600 * SECOND).await);
    let all_made = "SELECT COUNT(*) FROM leasehold_schema";
    until("the replica has the tables", async || replica.run(all_made).is_ok_and(|said| said == "1")).await;
    replica.run("STOP SLAVE").unwrap();

    // A sequence is written down a thousand numbers ahead; the hold's token is beyond what the replica has of it.
    primary.run("SELECT NEXTVAL(leasehold_token) FROM seq_1_to_5000").unwrap();
    let lose = || {
        primary.kill().unwrap();
        replica.promote().unwrap();
        let holds = "SELECT COUNT(*) FROM distributed_locks";
        assert_eq!(replica.run(holds).unwrap(), "0", "the hold is lost");
    };
    a_lost_hold_is_fenced(&first, &second, lose).await;
}
