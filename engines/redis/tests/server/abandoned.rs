//! What becomes of a connection that the client gives up with a request unanswered.

use leasehold_testkit::link::{Ending, Link};
use leasehold_testkit::redis::Redis as Server;

use crate::support::*;

/// An outage can lose a reset. The old connection would then keep the client from reconnecting at `maxclients`.
#[tokio::test]
async fn an_unanswered_join_is_not_reset() {
    let server = Server::start().unwrap();
    let link = Link::before(server.addr()).unwrap();
    let engine = open(&format!("redis://{}", link.addr())).await;
    link.cut();
    engine.try_join(claim("m", 1)).await.unwrap_err();
    assert_eq!(link.ending().await, Ending::Closed);
}
