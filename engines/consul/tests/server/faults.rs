//! Sessions that end, requests that are lost or late, and what is left behind.

use std::sync::Arc;
use std::time::Duration;

use leasehold_consul::Config;
use leasehold_core::claim::Manner;
use leasehold_core::kit::ordered::Store;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Claim, ErrorKind, Outcome, Query, Standing};
use leasehold_testkit::consul::Consul as Server;
use leasehold_testkit::proxy::{Proxy, Way};
use leasehold_testkit::time::{self, SkewedClock};

use crate::support::*;

#[tokio::test]
async fn destroying_a_session_notifies_all_its_holders() {
    let server = Server::start().unwrap();
    let client = client(&format!("{}?lock_delay=0s", server.url()), LONG).await;
    let mut guards = Vec::new();
    for nth in 0..5 {
        guards.push(client.mutex(&format!("m{nth}")).unwrap().lock().await.unwrap());
    }
    let sessions = server.sessions().unwrap();
    assert_eq!(sessions.len(), 1, "one for all");
    server.api("PUT", &format!("/v1/session/destroy/{}", sessions[0]), "").unwrap().ok().unwrap();
    for guard in &guards {
        // The next renewal is due only in twenty minutes, so the holder must learn of the loss from its listener.
        within("the holder hears of it", guard.lost()).await;
        let reason = guard.renewal_error().unwrap().to_string();
        assert!(reason.contains(&format!("Session id '{}' not found", sessions[0])), "{reason}");
    }
    let again = within("another session", client.mutex("m0").unwrap().lock()).await.unwrap();
    assert!(again.is_valid() && again.token() > guards[4].token());
}

#[tokio::test]
async fn a_thousand_held_locks_share_one_session() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let claims: Vec<_> = (0..1000).map(|nth| claim(&format!("m{nth}"), 1 + nth)).collect();
    for standing in engine.join_all(&claims).await {
        token(&standing);
    }
    assert_eq!(server.sessions().unwrap().len(), 1);
    for claim in claims.chunks(100) {
        for standing in engine.refresh_all(claim).await {
            assert!(matches!(standing, Standing::Held { .. }));
        }
    }
    assert_eq!(engine.page("m99").await.queues.len(), 11);
}

#[tokio::test]
async fn a_dropped_client_leaves_no_keys_or_sessions() {
    let server = Server::start().unwrap();
    let client = client(&server.url(), SHORT).await;
    let guard = client.rwlock("m").unwrap().write().await.unwrap();
    let query = || Query { prefix: String::new(), limit: 10, after: None };
    assert_eq!(client.inspect(query()).await.unwrap().queues.len(), 1);
    guard.release().await.unwrap();
    client.shutdown(BOUND).await.unwrap();
    drop(client);
    until("its session is closed", async || server.sessions().unwrap().is_empty()).await;
    assert!(server.keys("").unwrap().is_empty(), "{:?}", server.keys(""));
}

#[tokio::test]
async fn a_failed_release_names_its_operation_in_the_error() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let claim = claim("m", 1);
    token(&engine.join_one(&claim).await);
    server.kill().unwrap();
    let error = engine.end(claim.key(), Manner::Release).await.unwrap_err();
    assert_eq!(error.operation(), "release");
}

/// After the holder's key is deleted, the next waiter gets the lock. A key that a delayed request recreates must not
/// hide that loss from the old holder.
#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_join_does_not_hide_a_deleted_key() {
    let server = Server::start().unwrap();
    let [before, lost, next] = [1, 2, 3].map(|id| Claim { ttl: SHORT, ..claim("m", id) });
    let other = open(&server.url()).await;
    token(&other.join_one(&before).await);
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    let engine = open(&format!("consul://{},{}?timeout=1s", proxy.addr(), server.addr())).await;
    token(&engine.join_one(&Claim { ttl: SHORT, ..claim("open", 9) }).await);
    proxy.drop_way(Way::ToClient);
    let error = engine.try_join(&lost).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
    ahead(&engine.join_one(&lost).await);
    let queue_keys = || server.keys("m/.leasehold/").unwrap();
    let queue_key = format!("/v1/kv/{}", queue_keys().remove(0));
    let request = server.api("GET", &format!("{queue_key}?raw"), "").unwrap().ok().unwrap();
    ahead(&other.join_one(&next).await);
    other.release(&before).await;
    token(&engine.refresh_one(&lost).await);
    let session = lock_session(&server, "m").unwrap();
    put(&server, &format!("{queue_key}?acquire={session}"), &request);
    server.api("DELETE", "/v1/kv/m/.lock", "").unwrap().ok().unwrap();
    token(&other.refresh_one(&next).await);
    until("it is known to be lost", async || {
        !matches!(engine.refresh_one(&lost).await, Standing::Held { .. })
    })
    .await;
    until("nothing is left of it", async || queue_keys().is_empty()).await;
}

fn put(server: &Server, path: &str, value: &str) {
    assert_eq!(server.api("PUT", path, value).unwrap().ok().unwrap().trim(), "true");
}

/// Whichever key stores a claim, a second key from a delayed request must not make the claim look lost and recreated.
#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_duplicate_join_does_not_end_a_hold() {
    let server = Server::start().unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    let urls = [server.url(), format!("consul://{},{}", proxy.addr(), server.addr())];
    let [first, second] = [1, 2].map(|id| share("m", id, (1, 9)));
    let mut stores = Vec::new();
    for url in urls {
        // With this long lock-delay, no background task reacquires the lock key during the test.
        let engine = open(&format!("{url}?lock_delay=60s&timeout=1s")).await;
        let session = engine.store().open(LONG).await.unwrap().id;
        stores.push((engine, session));
    }
    let [(one, its), (other, session)] = &stores[..] else { unreachable!() };
    one.store().enter(its, &first).await.unwrap();
    proxy.drop_way(Way::ToClient);
    other.store().enter(session, &second).await.unwrap_err();
    other.store().enter(session, &second).await.unwrap();
    let queue_key = format!("m/.leasehold/{session}-0");
    let held = async |key: &str| {
        let token = server.key(key).unwrap().unwrap()["ModifyIndex"].as_u64();
        let owned = other.store().owned(session).await.unwrap().remove(0);
        assert!(owned.token.unwrap().get() <= token.unwrap(), "{owned:?} was let in at {token:?}");
    };
    let record = server.api("GET", &format!("/v1/kv/{queue_key}?raw"), "").unwrap().ok().unwrap();
    let delete = |key: &str| server.api("DELETE", &format!("/v1/kv/{key}"), "").unwrap().ok().unwrap();
    let take = |key: &str| put(&server, &format!("/v1/kv/{key}?acquire={session}"), &record);
    // A delayed copy of the claim's first request acquires the lock key, which is free by then.
    delete("m/.lock");
    take("m/.lock");
    held(&queue_key).await;
    // The claim has been moved to its requeue key, and a delayed copy of its second request arrives.
    delete("m/.lock");
    delete(&queue_key);
    let put_back = format!("m/.leasehold/{session}-{}", second.id);
    take(&put_back);
    take(&queue_key);
    held(&put_back).await;
}

/// `owned` reads the keys of all claims that the client remembers. With the server down, it therefore succeeds only if
/// the client remembers none.
#[tokio::test]
async fn a_join_on_a_lost_session_forgets_its_claims() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    let session = engine.store().open(LONG).await.unwrap().id;
    engine.store().enter(&session, &claim("m", 1)).await.unwrap();
    server.api("PUT", &format!("/v1/session/destroy/{session}"), "").unwrap().ok().unwrap();
    let error = engine.store().enter(&session, &claim("other", 2)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost);
    server.kill().unwrap();
    assert_eq!(engine.store().owned(&session).await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn sweeps_check_an_unanswered_join_for_an_hour() {
    let server = Server::start().unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    let url = format!("consul://{}?timeout=1s", proxy.addr());
    let clock = Arc::new(SkewedClock::default());
    let config = Config::from_url(EngineUrl::parse(&url).unwrap()).unwrap();
    let engine = leasehold_consul::open(config, time::env(&clock)).await.unwrap();
    let session = engine.store().open(LONG).await.unwrap().id;
    proxy.drop_way(Way::ToServer);
    let error = engine.store().enter(&session, &claim("m", 1)).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
    for (seconds, looked_for) in [(0, true), (3600, false)] {
        clock.skip(Duration::from_secs(seconds));
        proxy.heal().unwrap();
        assert_eq!(ask(async || engine.store().owned(&session).await).await, []);
        proxy.refuse().unwrap();
        proxy.reset();
        assert_eq!(engine.store().owned(&session).await.is_err(), looked_for);
    }
}
