//! One principal cannot use up what the others need.

use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold::Env;
use leasehold_server::Right;
use serde_json::json;
use tokio::io::AsyncWriteExt;

use super::TokensFile;
use super::raw::{connect, expect, head, post};
use crate::spy::Spy;
use crate::support::{Service, eventually};
use crate::tokens::ALL_RIGHTS;

fn bearer(secret: &str) -> String {
    format!("authorization: Bearer {secret}\r\n")
}

fn follow(secret: &str) -> String {
    format!("GET /v1/lock?name=a&wait_ms=25000 HTTP/1.1\r\nhost: localhost\r\n{}\r\n", bearer(secret))
}

#[tokio::test]
async fn rights_and_limits_are_checked_before_the_body_arrives() {
    let file = TokensFile::new();
    let (reader, root) = (file.grant("reader", &[], &[Right::Read]), file.grant("root", &[], ALL_RIGHTS));
    let service = file
        .serve(|config| {
            config.limits.polls = 1;
            config.limits.read_timeout = Duration::from_secs(3600);
        })
        .await;
    for route in
        ["acquire", "renew", "release", "batch/join", "batch/refresh", "batch/leave", "unlock", "remove"]
    {
        expect(&mut connect(&service, &head(&format!("/v1/{route}"), &bearer(&reader), 100)), 403).await;
    }
    expect(&mut connect(&service, &head("/v1/batch/leave", &bearer(&root), 2 << 20)), 413).await;

    let upload = head("/v1/batch/join", &bearer(&root), 1 << 20);
    let _unfinished = connect(&service, &upload);
    service.client_with(&reader).await_metrics(&["service_open_requests 1"]).await;
    expect(&mut connect(&service, &upload), 429).await;

    // A refused request that has arrived whole leaves its connection usable.
    let request = post("/v1/acquire", &bearer(&root), &json!({"name": "a"}));
    let mut connection = connect(&service, &request);
    expect(&mut connection, 429).await;
    connection.write_all(request.as_bytes()).await.unwrap();
    expect(&mut connection, 429).await;
}

#[tokio::test]
async fn one_principal_cannot_use_all_open_requests() {
    let file = TokensFile::new();
    let [first, second, third] = ["first", "second", "third"].map(|name| file.grant(name, &[], ALL_RIGHTS));
    let service = file.serve(|config| config.limits.connections = 64).await;
    let third = service.client_with(&third);
    let mut followers = Vec::new();
    for (secret, own, total) in [(first, 36, 36), (second, 9, 45)] {
        followers.extend((0..own).map(|_| connect(&service, &follow(&secret))));
        third.await_metrics(&[&format!("service_open_requests {total}")]).await;
        assert!(
            expect(&mut connect(&service, &follow(&secret)), 429).await.contains("kept for other principals")
        );
    }
    third.hold("b").await;
}

#[tokio::test]
async fn reads_stay_limited_after_their_clients_disconnect() {
    let (file, (spy, _directory)) = (TokensFile::new(), Spy::start().await);
    let [greedy, other] = ["greedy", "other"].map(|name| file.grant(name, &[], ALL_RIGHTS));
    let service = Service::over(spy.clone(), |config| config.tokens = Some(file.path.clone())).await;
    spy.hang_reads.store(true, Ordering::SeqCst);
    let check = |secret, name| {
        connect(&service, &post("/v1/check", &bearer(secret), &json!({"name": name, "token": 1})))
    };
    let reads = |name: &str| spy.reads().iter().filter(|read| *read == name).count();
    let (env, began) = (Env::system(), Env::system().now());
    for round in 1..=2 {
        let _checks: Vec<_> = (0..20).map(|_| check(&greedy, "greedy")).collect();
        let _check = check(&other, "other");
        eventually(async || (reads("other") == round).then_some(())).await;
    }
    // A read that hangs keeps its turn for 5 s.
    let allowed = 2 * (1 + env.now().since(began).as_secs() as usize / 5);
    assert!((2..=allowed).contains(&reads("greedy")), "{} reads", reads("greedy"));
}

#[tokio::test]
async fn an_idle_replica_does_not_scan_its_engine() {
    let (spy, _directory) = Spy::start().await;
    let idle = Service::over(spy.clone(), |_| {}).await;
    idle.http.hold("a").await;
    // The busy replica starts later. So by the time of its first scan, the idle replica would have scanned too if it were going
    // to.
    let (busy_spy, _directory) = Spy::start().await;
    let busy = Service::over(busy_spy.clone(), |_| {}).await;
    let _follower = connect(&busy, &follow(""));
    eventually(async || (busy_spy.scans() > 0).then_some(())).await;
    assert_eq!(spy.scans(), 0);
}
