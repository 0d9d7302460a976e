//! Slow responses, and the errors that AWS says to retry.

use std::time::Duration;

use leasehold_core::clock::BootClock;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, Env, ErrorKind, Outcome, Query};
use leasehold_dynamodb::{Config, DynamoDb};
use leasehold_testkit::dynamodb::DynamoDb as Server;
use leasehold_testkit::time::Timers;

use crate::relay::{Relay, refusal};
use crate::support::*;

/// An environment in which only short timers fire, such as the backoff between retries. A stall of the machine then causes
/// no additional attempt.
fn backoff_only() -> Env {
    Timers::UpTo(Duration::from_millis(500)).on(BootClock)
}

async fn relayed(env: Env) -> (Server, Relay, DynamoDb) {
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr());
    let url = format!("{}&timeout=30s", server.url_of(server.table(), relay.addr()));
    let config = Config::from_url(EngineUrl::parse(&url).unwrap()).unwrap();
    let engine = DynamoDb::open(config, env).await.unwrap();
    (server, relay, engine)
}

#[tokio::test]
async fn a_slow_response_is_awaited() {
    let (_server, relay, engine) = relayed(Env::system()).await;
    relay.set_latency(Duration::from_millis(1200));
    token(&engine.join_one(&claim("m", 1)).await);
}

#[tokio::test]
#[ignore = "long: waits for a slow response"]
async fn a_response_that_is_slower_than_the_retry_still_counts() {
    let (_server, relay, engine) = relayed(Env::system()).await;
    relay.set_latency(Duration::from_secs(4));
    token(&engine.join_one(&claim("m", 1)).await);
}

#[tokio::test]
async fn transient_errors_are_retried() {
    let (_server, relay, engine) = relayed(backoff_only()).await;
    for (id, (status, body)) in (1..).zip([
        (409, refusal("ReplicatedWriteConflictException").to_string()),
        (400, refusal("RequestLimitExceeded").to_string()),
        (400, refusal("LimitExceededException").to_string()),
        (400, refusal("RequestTimeoutException").to_string()),
        (500, refusal("InternalServerError").to_string()),
        (408, String::new()),
        (429, "Too Many Requests".to_owned()),
        (503, "<html>".to_owned()),
    ]) {
        let claim = claim("m", id);
        relay.reply_with(status, &body);
        let held = token(&engine.join_one(&claim).await);
        relay.reply_with(status, &body);
        assert_eq!(token(&engine.look(&claim).await), held, "{body}");
        relay.reply_with(status, &body);
        engine.release(&claim).await;
    }
}

/// The engine must give up early, because the client retries a renewal itself, and can report the server's reason only if
/// it receives it before the lock is lost.
#[tokio::test]
async fn a_renewal_that_keeps_being_refused_returns_the_reason() {
    let (_server, relay, engine) = relayed(backoff_only()).await;
    let holder = claim("m", 1);
    token(&engine.join_one(&holder).await);
    for (status, body, reason, outcome) in [
        (409, refusal("ReplicatedWriteConflictException").to_string(), "so it says", Outcome::NotApplied),
        (502, "no healthy upstream".to_owned(), "no healthy upstream", Outcome::Unknown),
    ] {
        for _ in 0..6 {
            relay.reply_with(status, &body);
        }
        let error = engine.try_refresh(&holder, LONG).await.unwrap_err();
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, outcome), "{error}");
        assert!(error.to_string().contains(reason), "{error}");
        token(&engine.look(&holder).await);
    }
}

#[tokio::test]
async fn a_proxys_response_leaves_the_outcome_unknown() {
    let (_server, relay, engine) = relayed(backoff_only()).await;
    let holder = claim("m", 1);
    let held = token(&engine.join_one(&holder).await);
    for (status, body) in [(200, "{}"), (200, r#"{"status":"ok"}"#), (403, "<html>"), (404, ""), (409, "{}")]
    {
        relay.reply_with(status, &body);
        let renewal = engine.try_refresh(&holder, LONG).await.unwrap_err();
        relay.reply_with(status, &body);
        let read = engine.inspect(Query::exactly(&holder.name), None).await.unwrap_err();
        for error in [renewal, read] {
            assert_eq!(
                (error.kind(), error.outcome()),
                (ErrorKind::Unavailable, Outcome::Unknown),
                "{error}"
            );
        }
    }
    assert_eq!(token(&engine.look(&holder).await), held);
}

/// The first attempt may have added the claim, and another client may have changed the item since.
#[tokio::test]
async fn an_unknown_outcome_stays_unknown_after_a_failed_condition() {
    let (server, relay, engine) = relayed(backoff_only()).await;
    token(&open_without_time_outs(&server.url()).await.join_one(&claim("m", 1)).await);
    relay.reply_with(500, &refusal("InternalServerError"));
    // Forward the retry, whose condition fails, and the read that follows it.
    relay.forward(2);
    relay.refuse_with("AccessDeniedException");
    assert_eq!(engine.try_join(&claim("m", 2)).await.unwrap_err().outcome(), Outcome::Unknown);
}
