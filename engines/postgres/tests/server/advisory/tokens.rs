//! Tokens rise across schemas, restores and servers.

use leasehold_core::{Engine, Standing, Token};
use leasehold_testkit::postgres::Postgres as Server;

use super::*;
use crate::support::{WEB_AND_CRON, ask, assert_says, claim, key, token, until};
use crate::switch::Switch;

/// Takes and releases the lock `job`.
async fn turn(engine: &Advisory, id: u128) -> Token {
    let held = token(&engine.join_one(claim("job", id)).await);
    engine.release(&key("job", id)).await;
    held
}

#[tokio::test]
async fn tokens_rise_across_schemas() {
    let server = Server::start().unwrap();
    server.sql(WEB_AND_CRON).unwrap();
    let web = open(&of(&server.url_of("web"))).await;
    let mut last = turn(&web, 1).await;
    let plain = of(&server.url_of("cron"));
    assert_says(&try_open(&plain).await.unwrap_err().to_string(), "no second set");
    drop(open(&format!("{plain}?schema=cron")).await);
    let cron = open(&plain).await;
    for (id, engine) in (2..20).zip([&cron, &web].into_iter().cycle()) {
        let next = turn(engine, id).await;
        assert!(next > last, "{next} after {last}");
        last = next;
    }
    assert_says(&cron.info().warnings.concat(), "`schema=NAME`");
}

#[tokio::test]
async fn tokens_rise_after_a_restore_under_odd_settings() {
    let server = Server::builder().odd().start().unwrap();
    let engine = open(&url(&server)).await;
    assert_eq!(engine.info().warnings, [""; 0]);
    let before = turn(&engine, 1).await;
    server.sql(&format!("SELECT setval('leasehold_token', {before} - 60000000)")).unwrap();
    let after = turn(&engine, 2).await;
    assert!(after > before, "{after} after {before}");
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_proxy_that_moves_the_session_ends_its_holds_and_tokens_rise() {
    let (old, new) = (Server::start().unwrap(), Server::start().unwrap());
    drop(open(&url(&new)).await);
    let switch = Switch::before(&old).await;
    let engine = open(&of(&switch.url)).await;
    let before = token(&engine.join_one(claim("m", 1)).await);
    switch.to(&new);
    // A longer TTL makes the renewal reach the server.
    let renewed = engine.try_refresh(&key("m", 1), 60 * SECOND).await;
    assert!(!matches!(renewed, Ok(Standing::Held { .. })), "{renewed:?}");
    until("the hold is gone", async || {
        matches!(engine.try_refresh(&key("m", 1), SECOND).await, Ok(Standing::Gone))
    })
    .await;
    let after = token(&ask(async || engine.try_join(claim("m", 2)).await).await);
    assert!(after > before, "{after} after {before}");
}
