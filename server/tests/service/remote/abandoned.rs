//! What becomes of a connection that the client gives up with a request unanswered. The record engines share that code.

use leasehold_testkit::link::{Ending, Link};
use leasehold_testkit::requests::{One, claim, token};

use super::connect;
use crate::support::Service;

/// An outage can lose a reset. The old connection would then keep the client from reconnecting at a proxy's connection limit.
#[tokio::test]
async fn an_unanswered_join_is_not_reset() {
    let service = Service::start().await;
    let link = Link::before(service.address).unwrap();
    let client = connect(format!("{}?timeout=2s", link.addr())).await;
    token(&client.engine().join_one(claim("held", 1)).await);
    link.cut();
    drop(client.engine().try_join(claim("m", 2)).await);
    assert_eq!(link.ending().await, Ending::Closed);
}
