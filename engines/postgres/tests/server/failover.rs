//! The server or the sequence changes behind a connection that stays open.

use leasehold_core::{Engine, Query, Token};
use leasehold_testkit::postgres::{Pooler, Postgres as Server};

use crate::support::*;
use crate::switch::Switch;

/// The token of a new client, whose connection raises the sequence.
async fn newest_token(server: &Server, id: u128) -> Token {
    let engine = open(&server.url()).await;
    let held = token(&engine.join_one(claim("newest", id)).await);
    engine.release(&key("newest", id)).await;
    held
}

/// Switches servers before each kind of request that draws tokens. The new server's sequence is above every token that the
/// engine has seen, but below the old server's sequence.
async fn assert_tokens_rise(url: &str, servers: [&Server; 2], switch: impl Fn(&Server, &Server)) {
    let requests = [
        vec![claim("one", 1)],
        vec![claim("a", 2), claim("b", 3)],
        vec![claim("queue", 4), claim("queue", 5)],
    ];
    for (nth, claims) in requests.iter().enumerate() {
        let (old, new) = (servers[nth % 2], servers[(nth + 1) % 2]);
        let engine = open(url).await;
        newest_token(new, 10 + nth as u128).await;
        let before = newest_token(old, 20 + nth as u128).await;
        switch(old, new);
        let after = token(&engine.join(claims).await.remove(0).unwrap());
        assert!(after > before, "request {nth}: {after} after {before}");
    }
}

#[tokio::test]
async fn tokens_rise_when_a_pooler_changes_servers() {
    let (one, two) = (Server::start().unwrap(), Server::start().unwrap());
    let pooler = Pooler::before(&one).unwrap();
    let url = format!("{}?timeout=60s", pooler.url());
    assert_tokens_rise(&url, [&one, &two], |old, new| pooler.redirect(old, new).unwrap()).await;
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn tokens_rise_when_a_proxy_moves_a_session() {
    let (one, two) = (Server::start().unwrap(), Server::start().unwrap());
    let switch = Switch::before(&one).await;
    let url = format!("{}?timeout=60s&listen=off", switch.url);
    assert_tokens_rise(&url, [&one, &two], |_, new| switch.to(new)).await;
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn tokens_rise_when_a_session_pooler_changes_servers() {
    let (old, new) = (Server::start().unwrap(), Server::start().unwrap());
    let pooler = Pooler::with(&old, "pool_mode = session").unwrap();
    let engine = open(&pooler.url()).await;
    newest_token(&new, 1).await;
    let before = newest_token(&old, 2).await;
    pooler.redirect(&old, &new).unwrap();
    old.kill().unwrap();
    let after = token(&ask(async || engine.try_join(claim("m", 3)).await).await);
    assert!(after > before, "{after} after {before}");
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_standby_behind_a_pooler_is_not_inspected() {
    let primary = Server::start().unwrap();
    let pooler = Pooler::before(&primary).unwrap();
    let engine = open(&pooler.url()).await;
    let standby = Server::builder().start_standby_of(&primary).unwrap();
    assert!(engine.names("", 10).await.is_empty());
    pooler.redirect(&primary, &standby).unwrap();
    let error = engine.inspect(Query { limit: 10, ..Query::default() }, None).await.unwrap_err();
    assert_says(&error.to_string(), "standby");
}

#[tokio::test]
async fn tokens_rise_when_the_sequence_is_restored_under_a_client() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    // A restore of data alone, to below a token that the client has seen.
    let before = token(&engine.join_one(claim("m", 1)).await);
    server.sql(&format!("SELECT setval('leasehold_token', {before} - 100)")).unwrap();
    let after = token(&engine.join_one(claim("n", 2)).await);
    assert!(after > before, "{after} after {before}");
    // A full restore, to below another client's token.
    let before = newest_token(&server, 3).await;
    let restore =
        "DROP SEQUENCE leasehold_token; CREATE SEQUENCE leasehold_token; SELECT setval('leasehold_token'";
    server.sql(&format!("{restore}, {after})")).unwrap();
    let after = token(&engine.join_one(claim("n2", 4)).await);
    assert!(after > before, "{after} after {before}");
}
