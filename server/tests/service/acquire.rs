//! Acquiring, renewing and releasing through the routes for single locks.

use serde_json::{Value, json};

use crate::support::{Service, eventually, new_key};

#[tokio::test]
async fn acquire_needs_only_a_name() {
    let service = Service::start().await;
    let http = &service.http;
    let held = http.post("/v1/acquire", json!({"name": "a/../b %20+"})).await.expect(200);
    assert_eq!((&held["state"], &held["home"]), (&json!("held"), &json!("")));
    // 30 s, less 0.2 % and 2 ms for drift.
    assert_eq!((&held["ttl_ms"], &held["renew_in_ms"]), (&json!(29_938), &json!(9979)));

    let busy = http.post("/v1/acquire", json!({"name": "a/../b %20+"})).await;
    assert_eq!(busy.headers["content-type"], "application/problem+json");
    assert_eq!(busy.expect(409)["code"], "busy");

    assert_eq!(http.renew("a/../b %20+", &held).await.expect(200)["ttl_ms"], 598_798);
    for _ in 0..2 {
        http.release("a/../b %20+", &held).await.expect(204);
    }
    // The busy request has left no claim behind.
    let next = http.post("/v1/acquire", json!({"name": "a/../b %20+"})).await.expect(200);
    assert!(next["token"].as_u64() > held["token"].as_u64());
}

#[tokio::test]
async fn a_request_with_a_key_can_be_repeated() {
    let service = Service::start().await;
    let request = json!({"name": "m", "key": new_key(), "ttl_ms": 600_000});
    let first = service.http.post("/v1/acquire", request.clone()).await.expect(200);
    let again = service.http.post("/v1/acquire", request).await.expect(200);
    assert_eq!(first["token"], again["token"]);
    let next = service.http.post("/v1/acquire", json!({"name": "m", "key": new_key()})).await.expect(202);
    assert_eq!(next["ahead"], 1);
}

#[tokio::test]
async fn a_renewal_never_revives_a_lock() {
    let service = Service::start().await;
    let http = &service.http;
    let expired = http.post("/v1/acquire", json!({"name": "m", "ttl_ms": 100})).await.expect(200);
    let next = http.wait_for(json!({"name": "m"})).await;
    assert_eq!(http.renew("m", &expired).await.expect(410)["kind"], "lost");
    http.release("m", &next).await.expect(204);
    http.renew("m", &expired).await.expect(410);
    http.renew("m", &next).await.expect(410);
}

#[tokio::test]
async fn late_duplicate_acquire_does_not_revive_the_old_hold() {
    let directory = leasehold_testkit::scratch().unwrap();
    let url = format!("sqlite:{}/service.db", directory.path().display());
    let (first, service) = (Service::on(&url, |_| {}).await, Service::on(&url, |_| {}).await);
    let (http, request) = (&service.http, json!({"name": "m", "key": new_key(), "ttl_ms": 600_000}));
    let old = first.http.post("/v1/acquire", request.clone()).await.expect(200);
    first.http.release("m", &old).await.expect(204);
    let other = http.hold("m").await;
    http.post("/v1/acquire", request.clone()).await.expect(202);
    assert_ne!(http.renew("m", &old).await.status, 200, "a waiting claim was renewed as a hold");
    http.release("m", &other).await.expect(204);
    let late = http.wait_for(request).await;
    assert!(late["token"].as_u64() > other["token"].as_u64());
    http.renew("m", &old).await.expect(410);
}

#[tokio::test]
async fn readers_share_a_lock_and_semaphores_limit_permits() {
    let service = Service::start().await;
    let status = async |mut request: Value| {
        request["ttl_ms"] = 600_000.into();
        let answer = service.http.post("/v1/acquire", request).await;
        (answer.status, answer.json["code"].as_str().unwrap_or_default().to_owned())
    };
    let (held, busy) = ((200, String::new()), (409, "busy".to_owned()));
    assert_eq!(status(json!({"name": "rw", "mode": "read"})).await, held);
    assert_eq!(status(json!({"name": "rw", "mode": "read"})).await, held);
    assert_eq!(status(json!({"name": "rw", "mode": "write"})).await, busy);
    assert_eq!(status(json!({"name": "rw"})).await, busy);
    assert_eq!(status(json!({"name": "s", "permits": 2, "of": 3})).await, held);
    assert_eq!(status(json!({"name": "s", "mode": "permits", "permits": 2, "of": 3})).await, busy);
    assert_eq!(status(json!({"name": "s", "of": 3})).await, held);
    assert_eq!(status(json!({"name": "s", "of": 4})).await, (409, "conflict".to_owned()));
}

#[tokio::test]
async fn a_minimum_hold_outlasts_a_release_but_not_a_cancellation() {
    let service = Service::start().await;
    let http = &service.http;
    let held = http.post("/v1/acquire", json!({"name": "m", "at_least_ms": 600_000})).await.expect(200);
    http.release("m", &held).await.expect(204);
    http.post("/v1/acquire", json!({"name": "m"})).await.expect(409);
    http.post("/v1/release", json!({"name": "m", "key": held["key"], "cancel": true})).await.expect(204);
    http.hold("m").await;
}

#[tokio::test]
async fn bad_requests_name_the_cause_and_the_remedy() {
    let service = Service::with(|config| config.limits.max_ttl = std::time::Duration::from_secs(60)).await;
    let key = new_key();
    let mut said = String::new();
    for (path, body) in [
        ("acquire", json!({})),
        ("acquire", json!({"name": ""})),
        ("acquire", json!({"name": "a\nb"})),
        ("acquire", json!({"name": "m", "ttl": 5})),
        ("acquire", json!({"name": "m", "ttl_ms": "5s"})),
        ("acquire", json!({"name": "m", "ttl_ms": 0})),
        ("acquire", json!({"name": "m", "first_ttl_ms": 0})),
        ("acquire", json!({"name": "m", "ttl_ms": 30})),
        ("acquire", json!({"name": "m", "ttl_ms": u64::MAX})),
        ("acquire", json!({"name": "m", "at_least_ms": 60_001})),
        ("acquire", json!({"name": "m", "wait_ms": 25_001})),
        ("acquire", json!({"name": "m", "key": "job-1"})),
        ("acquire", json!({"name": "m", "permits": 2})),
        ("acquire", json!({"name": "m", "permits": 3, "of": 2})),
        ("acquire", json!({"name": "m", "mode": "read", "of": 2})),
        ("acquire", json!({"name": "m", "owner": "x".repeat(1025)})),
        ("acquire", json!({"name": "m", "payload": "x".repeat(1025)})),
        ("acquire", json!({"name": "m", "payload": "\0"})),
        ("acquire", json!({"name": "m", "payload": "x".repeat(17_000)})),
        ("acquire", json!({"name": "m", "home": "elsewhere"})),
        ("renew", json!({"name": "m", "key": key, "token": 1})),
        ("renew", json!({"name": "m", "key": key, "token": 1, "ttl_ms": 60_001})),
        ("batch/leave", json!({"claims": vec![json!({"name": "m", "key": key, "manner": "release"}); 65]})),
        ("acquires", json!({})),
    ] {
        let answer = service.http.post(&format!("/v1/{path}"), body).await;
        assert_eq!(answer.json["outcome"], "not-applied", "{}", answer.text);
        said += &format!("{} {}\n", answer.status, answer.json["detail"].as_str().unwrap());
    }
    insta::assert_snapshot!(said);
    service.http.get("/v1/acquire").await.expect(405);
    // None of them has taken the lock.
    service.http.post("/v1/acquire", json!({"name": "m"})).await.expect(200);
}

#[tokio::test]
async fn a_route_sets_the_ttl_and_demands_fencing() {
    let directory = leasehold_testkit::scratch().unwrap();
    let file = directory.path().join("leasehold.toml");
    let text = format!(
        "[engines.one]\nurl = 'sqlite:{}/one.db'\n\n\
         [[routes]]\npattern = 'pay/**'\nengine = 'one'\nttl = '10s'\nmax_ttl = '1m'\nfencing = 'required'\n",
        directory.path().display()
    );
    std::fs::write(&file, text).unwrap();
    let service = Service::on(&format!("config:{}", file.display()), |_| {}).await;
    let http = &service.http;
    let unfenced = http.post("/v1/acquire", json!({"name": "pay/1"})).await.expect(400);
    assert!(unfenced["detail"].as_str().unwrap().contains(r#""fenced": true"#), "{unfenced}");
    http.post("/v1/acquire", json!({"name": "pay/1", "fenced": true, "ttl_ms": 61_000})).await.expect(400);
    http.post("/v1/acquire", json!({"name": "unrouted", "fenced": true})).await.expect(400);
    let held = http.post("/v1/acquire", json!({"name": "pay/1", "fenced": true})).await.expect(200);
    assert_eq!(held["ttl_ms"], 9978);
    http.renew("pay/1", &held).await.expect(400);
}

#[tokio::test]
async fn claims_count_towards_the_limit_until_they_end() {
    let service = Service::with(|config| config.limits.claims = 2).await;
    let http = &service.http;
    let (first, second) = (http.hold("1").await, http.hold("2").await);
    let refused = http.post("/v1/acquire", json!({"name": "3"})).await;
    assert_eq!(refused.headers["retry-after"], "1");
    assert_eq!(refused.expect(429)["code"], "limit");
    // The limit does not apply to a claim that the replica already counts.
    http.post("/v1/acquire", json!({"name": "2", "key": second["key"], "ttl_ms": 600_000})).await.expect(200);
    http.renew("2", &second).await.expect(200);

    http.release("1", &first).await.expect(204);
    http.post("/v1/acquire", json!({"name": "expires", "ttl_ms": 100})).await.expect(200);
    eventually(async || (http.post("/v1/acquire", json!({"name": "3"})).await.status == 200).then_some(()))
        .await;
}

#[tokio::test]
async fn claim_counts_while_the_engine_keeps_it() {
    let service = Service::with(|config| config.limits.claims = 4).await;
    let http = &service.http;
    let shortened = http.hold("shortened").await;
    let renewal =
        json!({"name": "shortened", "key": shortened["key"], "token": shortened["token"], "ttl_ms": 1});
    http.post("/v1/renew", renewal).await.expect(200);

    let kept = http.post("/v1/acquire", json!({"name": "kept", "at_least_ms": 600_000})).await.expect(200);
    for _ in 0..2 {
        http.release("kept", &kept).await.expect(204);
    }

    let revoked = http.hold("revoked").await;
    http.post("/v1/unlock", json!({"name": "revoked", "token": revoked["token"]})).await.expect(200);
    http.renew("revoked", &revoked).await.expect(410);

    // This claim reaches the limit. After it has expired, only a sweep can make room for another.
    http.post("/v1/acquire", json!({"name": "expires", "ttl_ms": 100})).await.expect(200);
    let last = json!({"name": "last", "ttl_ms": 600_000});
    eventually(async || (http.post("/v1/acquire", last.clone()).await.status == 200).then_some(())).await;
    http.post("/v1/acquire", json!({"name": "over"})).await.expect(429);
}

#[tokio::test]
async fn acquire_rejects_a_payload_with_the_reservation_mark() {
    let service = Service::start().await;
    for (payload, status) in [("#leasehold-reservation", 400), ("no #leasehold-reservation", 200)] {
        let body = json!({"name": "m", "at_least_ms": 1000, "payload": payload});
        service.http.post("/v1/acquire", body).await.expect(status);
    }
}
