//! The database is killed while locks are held and waited for.

use leasehold_testkit::crash::holds_survive;
use leasehold_testkit::dynamodb::{DynamoDb as Server, Kind};

use crate::support::open;

#[tokio::test]
#[ignore = "long: crash test"]
async fn no_acknowledged_hold_is_given_away_by_a_crash() {
    let server = Server::start_kind(Kind::Durable).unwrap();
    let url = server.url();
    holds_survive(&server, async || open(&url).await).await;
}
