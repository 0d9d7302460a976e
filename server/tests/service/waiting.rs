//! Long polls: order, giving up, limits and stopping.

use futures_util::future::join_all;
use leasehold_testkit::redis::Redis;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::support::{Answer, Http, Service, eventually, new_key};

/// Opens a long poll for the lock `m`, and returns when it is the `nth` waiter at the engine.
async fn queue(http: &Http, mut request: Value, nth: usize) -> JoinHandle<Answer> {
    (request["name"], request["wait_ms"]) = ("m".into(), 25_000.into());
    let client = http.clone();
    let poll = tokio::spawn(async move { client.post("/v1/acquire", request).await });
    await_waiters(http, nth).await;
    poll
}

async fn await_waiters(http: &Http, count: usize) {
    eventually(async || {
        let lock = http.get("/v1/lock?name=m").await.expect(200);
        (lock["waiters"].as_array().unwrap().len() == count).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_waiter_gets_its_full_ttl() {
    let redis = Redis::start().unwrap();
    for service in [Service::start().await, Service::on(&redis.url(), |_| {}).await] {
        let http = &service.http;
        let holder = http.hold("m").await;
        let waiter = queue(http, json!({"ttl_ms": 600_000}), 1).await;
        http.release("m", &holder).await.expect(204);
        let held = waiter.await.unwrap().expect(200);
        assert!(held["token"].as_u64() > holder["token"].as_u64());
        let left =
            http.get("/v1/lock?name=m").await.expect(200)["holders"][0]["ttl_left_ms"].as_u64().unwrap();
        assert!(held["ttl_ms"] == 598_798 && left > 500_000, "{held}, and {left} ms at the engine");
    }
}

/// Uses more waiters than the engine's window allows, with polls so short that each waiter has to repeat its request.
#[tokio::test]
async fn waiters_keep_their_order_between_polls() {
    let service = Service::start().await;
    let holder = service.http.hold("m").await;
    let mut waiters = Vec::new();
    for ahead in 1..=40 {
        let (http, mut request) = (service.http.clone(), json!({"name": "m", "key": new_key()}));
        let queued = http.post("/v1/acquire", request.clone()).await.expect(202);
        assert!(queued["ahead"] == ahead || queued["ahead"] == ahead - 1, "{ahead}: {queued}");
        request["wait_ms"] = 100.into();
        waiters.push(tokio::spawn(async move {
            let held = http.wait_for(request).await;
            http.release("m", &held).await.expect(204);
            held["token"].as_u64().unwrap()
        }));
    }
    let lock = service.http.get("/v1/lock?name=m").await.expect(200);
    assert_eq!(lock["waiters"].as_array().unwrap().len(), 16, "the others are in the backlog");

    // With the window full, a repeated request must not wait behind callers that wait for its own claim.
    let again = json!({"name": "m", "key": holder["key"], "ttl_ms": 600_000});
    assert_eq!(service.http.post("/v1/acquire", again).await.expect(200)["token"], holder["token"]);
    service.http.post("/v1/acquire", json!({"name": "m"})).await.expect(409);

    service.http.release("m", &holder).await.expect(204);
    let tokens: Vec<u64> = join_all(waiters).await.into_iter().map(Result::unwrap).collect();
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[tokio::test]
async fn readers_beyond_the_window_size_all_get_a_free_lock() {
    let service = Service::start().await;
    let tries = (0..50).map(|_| service.http.post("/v1/acquire", json!({"name": "m", "mode": "read"})));
    for answer in join_all(tries).await {
        answer.expect(200);
    }
}

#[tokio::test]
async fn a_wait_without_a_key_ends_with_its_request() {
    let service = Service::start().await;
    let http = &service.http;
    let holder = http.hold("m").await;
    http.post("/v1/acquire", json!({"name": "m", "wait_ms": 50})).await.expect(409);
    assert_eq!(http.get("/v1/lock?name=m").await.expect(200)["waiters"], json!([]));

    queue(http, json!({"ttl_ms": 600_000, "at_least_ms": 600_000}), 1).await.abort();
    await_waiters(http, 0).await;
    http.release("m", &holder).await.expect(204);
    http.hold("m").await;
}

#[tokio::test]
async fn disconnected_waiter_with_a_key_keeps_its_position() {
    let service = Service::start().await;
    let (http, key) = (&service.http, new_key());
    let holder = http.hold("m").await;
    let first = queue(http, json!({"key": key}), 1).await;
    let second = queue(http, json!({}), 2).await;
    first.abort();
    assert!(first.await.unwrap_err().is_cancelled());
    http.release("m", &holder).await.expect(204);
    let held =
        http.post("/v1/acquire", json!({"name": "m", "key": key, "wait_ms": 25_000})).await.expect(200);
    http.release("m", &held).await.expect(204);
    assert!(second.await.unwrap().expect(200)["token"].as_u64() > held["token"].as_u64());
}

#[tokio::test]
async fn waiter_expires_without_a_retry() {
    let service = Service::start().await;
    service.http.hold("m").await;
    service
        .http
        .post("/v1/acquire", json!({"name": "m", "key": new_key(), "ttl_ms": 2000}))
        .await
        .expect(202);
    await_waiters(&service.http, 0).await;
}

#[tokio::test]
async fn a_release_ends_the_open_poll() {
    let service = Service::start().await;
    let (http, key) = (&service.http, new_key());
    http.hold("m").await;
    let waiter = queue(http, json!({"key": key}), 1).await;
    http.post("/v1/release", json!({"name": "m", "key": key})).await.expect(204);
    assert_eq!(waiter.await.unwrap().expect(410)["code"], "gone");
    assert_eq!(http.get("/v1/lock?name=m").await.expect(200)["waiters"], json!([]));
}

#[tokio::test]
async fn renewals_and_releases_are_exempt_from_the_poll_limit() {
    let service = Service::with(|config| config.limits.polls = 2).await;
    let http = &service.http;
    let holder = http.hold("m").await;
    let waiters = [(); 2].map(|()| {
        let http = http.clone();
        tokio::spawn(async move {
            // Retries after 429, because the read below may briefly use the last request that the limit allows.
            let request = json!({"name": "m", "wait_ms": 25_000});
            loop {
                let answer = http.post("/v1/acquire", request.clone()).await;
                if answer.status != 429 {
                    break http.release("m", &answer.expect(200)).await.expect(204);
                }
            }
        })
    });
    let refused =
        eventually(async || Some(http.get("/v1/lock?name=m").await).filter(|answer| answer.status != 200));
    assert_eq!(refused.await.expect(429)["code"], "limit");
    http.post("/v1/acquire", json!({"name": "other"})).await.expect(429);
    http.renew("m", &holder).await.expect(200);
    http.release("m", &holder).await.expect(204);
    for waiter in waiters {
        waiter.await.unwrap();
    }
}

#[tokio::test]
async fn stopping_answers_the_open_polls() {
    let service = Service::start().await;
    service.http.hold("m").await;
    let keyed = queue(&service.http, json!({"key": new_key()}), 1).await;
    let keyless = queue(&service.http, json!({}), 2).await;
    service.stop().await;
    keyed.await.unwrap().expect(202);
    assert_eq!(keyless.await.unwrap().expect(503)["outcome"], "not-applied");
}

#[tokio::test]
async fn backlogged_waiter_joins_only_with_an_open_request() {
    let service = Service::start().await;
    let http = &service.http;
    let reader = || json!({"name": "m", "mode": "read", "key": new_key(), "ttl_ms": 600_000});
    let writer = http.wait_for(json!({"name": "m", "mode": "write", "ttl_ms": 600_000})).await;
    let mut window = Vec::new();
    for nth in 1..=16 {
        window.push(queue(http, reader(), nth).await);
    }
    let absent = reader();
    http.post("/v1/acquire", absent.clone()).await.expect(202);
    http.release("m", &writer).await.expect(204);
    for poll in window {
        poll.await.unwrap().expect(200);
    }
    // The absent reader could have had a slot in the window by now. If it had sent a `join`, the engine would have processed that
    // before this request.
    http.hold("other").await;
    assert_eq!(http.show("m").await["holders"].as_array().unwrap().len(), 16);
    http.wait_for(absent).await;
}
