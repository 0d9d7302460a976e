//! The server is killed while locks have holders and waiters.

use leasehold_testkit::crash::holds_survive;
use leasehold_testkit::dynamodb::{DynamoDb as Server, Kind};

use crate::support::open;

#[tokio::test]
#[ignore = "long: crash test"]
async fn acknowledged_locks_survive_a_crash() {
    let server = Server::start_kind(Kind::Durable).unwrap();
    let url = server.url();
    holds_survive(&server, async || open(&url).await).await;
}
