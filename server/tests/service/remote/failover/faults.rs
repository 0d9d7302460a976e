//! Failover when the first replica responds, but cannot serve the request.

use std::net::SocketAddr;

use leasehold::{ClaimRef, ErrorKind, Manner, Outcome, Result};
use leasehold_core::{Claim, Leave, Refresh, Standing};
use leasehold_server::Right;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::mock::{HttpMock, forward, response};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::Redis;
use serde_json::json;

use crate::remote::{TTL, claim, connect, join, listed, lock, refresh, try_lock};
use crate::support::{Service, eventually, within};
use crate::tokens::TokensFile;

/// A proxy that forwards each request, except that it answers `path` itself.
fn intercepting(service: &Service, path: &'static str, status: u16, body: String) -> SocketAddr {
    let service = service.address;
    let proxy = HttpMock::start_async(move |request| {
        let reply = response(status, &body);
        async move {
            if request.uri().path() == path { Some(reply) } else { forward(service, request).await.ok() }
        }
    });
    proxy.addr()
}

fn are_held(answers: &[Result<Standing>]) -> Vec<bool> {
    answers.iter().map(|answer| matches!(answer, Ok(Standing::Held { .. }))).collect()
}

#[tokio::test]
async fn a_replica_whose_engine_denies_it_is_skipped() {
    let redis = Redis::start().unwrap();
    redis.command(["ACL", "SETUSER", "a", "on", ">secret", "~*", "&*", "+@all"]).unwrap();
    let a = Service::on(&format!("redis://a:secret@{}", redis.addr()), |_| {}).await;
    let b = Service::on(&redis.url(), |_| {}).await;
    let both = format!("{},{}", a.address, b.address);
    let (holder, newcomer, reader) = (connect(&both).await, connect(&both).await, connect(&both).await);
    let guard = lock(&holder, "m").await;
    redis.command(["ACL", "SETUSER", "a", "resetkeys"]).unwrap();
    assert!(matches!(refresh(&holder, &guard).await.unwrap(), Standing::Held { .. }));
    assert_eq!(listed(&reader, guard.name()).await.len(), 1);
    guard.release().await.unwrap();
    assert!(try_lock(&newcomer, "m").await.unwrap().is_some());
}

#[tokio::test]
async fn claims_rejected_by_an_outdated_tokens_file_fail_over() {
    let (redis, current, narrow, other) =
        (Redis::start().unwrap(), TokensFile::new(), TokensFile::new(), TokensFile::new());
    let secret = current.grant("shop", &["old/", "new/"], &[Right::Lock]);
    // Copies the file first, so that the copy has the permissions of a tokens file.
    std::fs::copy(&current.path, &narrow.path).unwrap();
    std::fs::write(&narrow.path, std::fs::read_to_string(&current.path).unwrap().replace("new/", "gone/"))
        .unwrap();
    other.grant("shop", &[], &[Right::Lock]);
    let mut addresses = Vec::new();
    let mut replicas = Vec::new();
    for tokens in [&other, &narrow, &current] {
        let replica = Service::on(&redis.url(), |config| config.tokens = Some(tokens.path.clone())).await;
        addresses.push(replica.address.to_string());
        replicas.push(replica);
    }
    // Each operation uses a new client, so that it starts at the first address.
    let engine = async || connect(format!("{}?token={secret}", addresses.join(","))).await.engine().clone();
    let claims = ["old/1", "new/1", "old/2"].map(claim);
    let keys = claims.each_ref().map(Claim::key);
    let renewals = keys.clone().map(|claim| Refresh { claim, ttl: TTL, raise: None });
    // Retries, because on a loaded machine a batch may return before its last claim has failed over.
    eventually(async || (are_held(&engine().await.join(&claims).await) == [true; 3]).then_some(())).await;
    eventually(async || (are_held(&engine().await.refresh(&renewals).await) == [true; 3]).then_some(()))
        .await;

    let foreign = join(&*engine().await, &claim("bank/1")).await.unwrap_err();
    assert_eq!((foreign.kind(), foreign.outcome()), (ErrorKind::Denied, Outcome::NotApplied));
    let releases = keys.map(|claim| Leave { claim, manner: Manner::Release });
    eventually(async || engine().await.leave(&releases).await.iter().all(Result::is_ok).then_some(())).await;
}

#[tokio::test]
async fn served_claim_does_not_wait_for_a_silent_replica() {
    let service = Service::with(|config| config.limits.claims = 1).await;
    let silent = Proxy::before(service.address, 0).unwrap();
    silent.black_hole();
    let client = connect(format!("{},{}?timeout=1h", service.address, silent.addr())).await;
    let answers = within(client.engine().join(&["1", "2"].map(claim))).await;
    assert_eq!(are_held(&answers), [true, false]);
    let error = answers[1].as_ref().unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::QueueFull, Outcome::Unknown));
}

#[tokio::test]
async fn outcome_stays_unknown_after_the_next_replica_refuses() {
    let service = Service::start().await;
    let problem =
        json!({"status": 500, "code": "internal", "detail": "", "kind": "unexpected", "outcome": "unknown"});
    let mut invalid = claim("m");
    invalid.weight = 2;
    for (status, body) in [
        (500, problem.clone()),
        (200, json!({"results": [{"state": "error", "error": problem}]})),
        (200, json!({"results": []})),
        (502, json!("a proxy's page")),
    ] {
        let failing = intercepting(&service, "/v1/batch/join", status, body.to_string());
        let client = connect(format!("{failing},{}", service.address)).await;
        let error = join(&**client.engine(), &invalid).await.unwrap_err();
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::InvalidInput, Outcome::Unknown), "{body}");
    }
}

#[tokio::test]
async fn empty_proxy_response_does_not_confirm_a_removal() {
    let service = Service::start().await;
    let proxy = intercepting(&service, "/v1/remove", 204, String::new());
    let (owner, misled) = (connect(service.address).await, connect(proxy).await);
    let guard = lock(&owner, "m").await;
    let public = ClaimRef { name: guard.name().clone(), id: listed(&misled, guard.name()).await[0] };
    for manner in [Manner::Revoke, Manner::Evict] {
        let error = misled.unlock(public.clone(), manner).await.unwrap_err();
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown));
        connect(format!("{proxy},{}", service.address)).await.unlock(public.clone(), manner).await.unwrap();
        assert_eq!(refresh(&owner, &guard).await.unwrap(), Standing::Gone);
    }
    assert_eq!(listed(&owner, guard.name()).await, []);
}

#[tokio::test]
async fn refused_bound_claim_moves_to_the_next_replica() {
    let etcd = Etcd::start().unwrap();
    let a = Service::on(&etcd.url(), |config| config.limits.claims = 1).await;
    let b = Service::on(&etcd.url(), |_| {}).await;
    let to_b = Proxy::before(b.address, 0).unwrap();
    to_b.refuse().unwrap();
    let client = connect(format!("{},{}", a.address, to_b.addr())).await;
    let first = lock(&client, "1").await;

    // The outcome is unknown, because the key might belong to a claim at the unreachable replica.
    let error = client.unlock(claim("1").key(), Manner::Evict).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);

    to_b.heal().unwrap();
    let second = lock(&client, "2").await;
    for guard in [first, second] {
        assert_eq!(listed(&client, guard.name()).await, [guard.id()]);
        assert!(matches!(refresh(&client, &guard).await.unwrap(), Standing::Held { .. }));
    }
}
