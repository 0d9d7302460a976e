//! What becomes of a connection that the client gives up with a request unanswered.

use leasehold_testkit::link::{Ending, Link};
use leasehold_testkit::postgres::Postgres as Server;

use crate::advisory;
use crate::support::*;

fn url(server: &Server, link: &Link) -> String {
    format!("{}?timeout=2s", server.url().replace(&server.addr().to_string(), &link.addr().to_string()))
}

/// An outage can lose a reset. The old session would then keep the client from reconnecting at a connection limit.
#[tokio::test]
async fn an_unanswered_join_is_not_reset() {
    let server = Server::start().unwrap();
    let link = Link::before(server.addr()).unwrap();
    let engine = open(&url(&server, &link)).await;
    link.cut();
    engine.try_join(claim("m", 1)).await.unwrap_err();
    assert_eq!(link.ending().await, Ending::Closed);
}

#[tokio::test]
async fn a_session_of_advisory_locks_is_not_reset() {
    let server = Server::start().unwrap();
    let link = Link::before(server.addr()).unwrap();
    let engine = advisory::try_open(&advisory::of(&url(&server, &link))).await.unwrap();
    token(&engine.join_one(claim("held", 1)).await);
    link.cut();
    engine.try_join(claim("m", 2)).await.unwrap_err();
    drop(engine);
    assert_eq!(link.ending().await, Ending::Closed);
}
