//! The lock-delay, during which Consul refuses a lock key because its session ended without a release.

use futures_util::future::join;
use leasehold_consul::Consul;
use leasehold_core::clock::BootClock;
use leasehold_core::{Claim, Clock, Standing};
use leasehold_testkit::consul::Consul as Server;

use crate::support::*;

/// Polls until the claim is held. Each poll refreshes the waiter, which would otherwise expire.
async fn poll_until_held(engine: &Consul, claim: &Claim) {
    while !matches!(engine.refresh_one(claim).await, Standing::Held { .. }) {}
}

/// Consul's description of the only session.
fn session(server: &Server) -> serde_json::Value {
    let all = server.api("GET", "/v1/session/list", "").unwrap().ok().unwrap();
    let mut all: Vec<serde_json::Value> = serde_json::from_str(&all).unwrap();
    assert_eq!(all.len(), 1);
    all.remove(0)
}

#[tokio::test]
async fn sessions_use_the_default_or_the_configured_lock_delay() {
    for (options, nanos) in [("", 17_500_000_000_u64), ("?lock_delay=2500ms", 2_500_000_000)] {
        let server = Server::start().unwrap();
        let engine = open(&format!("{}{options}", server.url())).await;
        token(&engine.join_one(&claim("m", 1)).await);
        let session = session(&server);
        assert_eq!(session["LockDelay"], nanos);
        assert_eq!((&session["Behavior"], &session["TTL"]), (&"delete".into(), &"3600000ms".into()));
    }
}

#[tokio::test]
async fn the_lock_delay_blocks_the_waiter_and_is_listed() {
    let server = Server::start().unwrap();
    let url = format!("{}?lock_delay=2s", server.url());
    let (one, other) = (open(&url).await, open(&url).await);
    let (holder, next) = (claim("m", 1), claim("m", 2));
    let first = token(&one.join_one(&holder).await);
    let lost = session(&server)["ID"].as_str().unwrap().to_owned();
    assert_eq!(ahead(&other.join_one(&next).await), 1);
    let hint = other.hint(&next);
    let ended = BootClock.now();
    server.api("PUT", &format!("/v1/session/destroy/{lost}"), "").unwrap().ok().unwrap();
    until("it is in the way", async || {
        let page = other.page("m").await;
        page.queues[0].claims[0].meta.owner.contains("lock-delay")
    })
    .await;
    within("it is over", join(hint, poll_until_held(&other, &next))).await;
    assert!(BootClock.now().since(ended) >= 2 * SECOND, "Consul has not kept it from anybody");
    assert!(token(&other.refresh_one(&next).await) > first);
    assert_eq!(claim_count(&other, "m").await, 1);
}

/// One shared holder's session ends, and then the other holder releases. The next waiter must still wait for the lock-delay.
#[tokio::test]
async fn a_shared_holder_can_release_during_the_lock_delay() {
    let server = Server::start().unwrap();
    let url = format!("{}?lock_delay=3s", server.url());
    let (one, other) = (open(&url).await, open(&url).await);
    let (lost, shares, next) = (share("m", 1, (1, 2)), share("m", 2, (1, 2)), share("m", 3, (2, 2)));
    token(&one.join_one(&lost).await);
    let session = session(&server)["ID"].as_str().unwrap().to_owned();
    let held = token(&other.join_one(&shares).await);
    assert_eq!(ahead(&other.join_one(&next).await), 2);
    let hint = other.hint(&next);
    server.api("PUT", &format!("/v1/session/destroy/{session}"), "").unwrap().ok().unwrap();
    other.release(&shares).await;
    // Only the lock-delay is ahead of the waiter.
    assert_eq!(ahead(&other.refresh_one(&next).await), 1);
    let page = other.page("m").await;
    let [delay, waits] = &page.queues[0].claims[..] else { panic!("{page:?}") };
    assert!(delay.meta.owner.contains("lock-delay") && waits.id == next.id, "{page:?}");
    within("it is over", join(hint, poll_until_held(&other, &next))).await;
    assert!(token(&other.refresh_one(&next).await) > held);
    assert_eq!(claim_count(&other, "m").await, 1);
}

#[tokio::test]
async fn without_a_lock_delay_the_waiter_is_admitted_immediately() {
    let server = Server::start().unwrap();
    let url = format!("{}?lock_delay=0s", server.url());
    let (one, other) = (open(&url).await, open(&url).await);
    let (holder, next) = (claim("m", 1), claim("m", 2));
    let first = token(&one.join_one(&holder).await);
    let lost = session(&server)["ID"].as_str().unwrap().to_owned();
    assert_eq!(ahead(&other.join_one(&next).await), 1);
    let hint = other.hint(&next);
    server.api("PUT", &format!("/v1/session/destroy/{lost}"), "").unwrap().ok().unwrap();
    within("it holds", hint).await;
    assert!(token(&other.refresh_one(&next).await) > first);
}
