//! Behind a proxy that sends reads to replicas, every request reaches the primary.

use futures_util::StreamExt;
use leasehold_core::engine::{Left, Swap};
use leasehold_core::{Claim, Engine, ErrorKind, Standing};
use leasehold_testkit::mariadb::{Flavour, MariaDb as Server};
use leasehold_testkit::proxy::mysql::{Relay, Rule};

use crate::getlock;
use crate::settings::use_every_statement;
use crate::support::*;

/// `engine` waits behind `other` and gives up, waits again until it is notified, and then lists and examines.
async fn wait_and_examine(engine: &impl Engine, other: &impl Engine) {
    token(&other.join_one(claim("m", 1)).await);
    ahead(&engine.join_one(claim("m", 2)).await);
    let _hints = engine.watch(&key("m", 2));
    engine.release(&key("m", 2)).await;
    ahead(&engine.join_one(claim("m", 3)).await);
    let mut hints = engine.watch(&key("m", 3));
    other.release(&key("m", 1)).await;
    within("the waiter is notified", hints.next()).await;
    until("it holds the lock", async || matches!(engine.look(&key("m", 3)).await, Standing::Held { .. }))
        .await;
    assert_eq!(listed(engine, 3).await, ["m"]);
    engine.release(&key("m", 3)).await;
    engine.examine().await.unwrap();
}

async fn no_request_goes_to_the_readers(flavour: Flavour, rule: Rule) {
    let server = Server::builder().flavour(flavour).fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let relay = Relay::before(server.addr()).await.unwrap();
    relay.play(rule);
    let url = format!("{}&timeout=60s", relay.url());
    let engine = try_open_in(&url, without_hedges()).await.unwrap();
    let other = open(&server.url()).await;
    use_every_statement(&engine).await;
    wait_and_examine(&engine, &other).await;

    // The waiters move the holders to `leasehold_claim`, where the release must look for them.
    let holders = [claim("a", 11), claim("b", 12)];
    engine.join(&holders).await;
    other.join(&[claim("a", 13), claim("b", 14)]).await;
    for left in engine.leave(&holders.map(Claim::into_leave)).await {
        assert_eq!(left.unwrap(), Left::Done);
    }
    token(&other.look(&key("b", 14)).await);

    let swap = Swap { expected: None, new: "set".into() };
    assert_eq!(engine.setting(Some(swap)).await.unwrap(), engine.setting(None).await.unwrap());
    // A new client recreates lost tables.
    server.run("DROP TABLE leasehold_claim").unwrap();
    drop(open(&url).await);
    assert_eq!(relay.refused(), 0);
}

async fn no_session_lock_is_taken_on_a_reader(flavour: Flavour, rule: Rule) {
    let server = Server::builder().flavour(flavour).start().unwrap();
    let relay = Relay::before(server.addr()).await.unwrap();
    relay.play(rule);
    let open = async |url: String| getlock::try_open(&getlock::getlock_url(&url)).await.unwrap();
    let (engine, other) = (open(relay.url()).await, open(server.url()).await);
    for held in engine.join(&[claim("a", 11), claim("b", 12)]).await {
        token(&held.unwrap());
    }
    engine.leave(&[claim("a", 11), claim("b", 12)].map(Claim::into_leave)).await;
    wait_and_examine(&engine, &other).await;
    assert_eq!(relay.refused(), 0);
}

async fn both_engines(flavour: Flavour) {
    for rule in [Rule::ReadsRefusedOncePinned, Rule::ReadsToReplica] {
        no_request_goes_to_the_readers(flavour, rule).await;
        no_session_lock_is_taken_on_a_reader(flavour, rule).await;
    }
}

#[tokio::test]
async fn on_mariadb() {
    both_engines(Flavour::MariaDb).await;
}

#[tokio::test]
#[ignore = "long: needs MySQL"]
async fn on_mysql() {
    both_engines(Flavour::MySql).await;
}

#[tokio::test]
async fn other_rules_are_named_as_the_cause() {
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr()).await.unwrap();
    relay.play(Rule::RefuseRequests(9006, "ProxySQL Error: connection is locked to hostgroup 0"));
    let error = try_open(&relay.url()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(
        error.to_string().contains("add a rule that sends all requests of this user to the writer"),
        "{error}"
    );
}
