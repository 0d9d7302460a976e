//! `/v1/locks`, `/v1/lock` without a wait, and `/v1/check`.

use std::sync::atomic::Ordering;

use leasehold::remote::wire;
use leasehold::{ListingHandle, Query};
use leasehold_server::Right;
use leasehold_testkit::redis::Redis;
use serde_json::{Value, json};

use crate::reading::encode;
use crate::spy::Spy;
use crate::support::{Http, Service, new_key};
use crate::tokens::{ALL_RIGHTS, TokensFile};

fn names(page: &Value) -> Vec<String> {
    page["locks"].as_array().unwrap().iter().map(|lock| lock["name"].as_str().unwrap().into()).collect()
}

/// The names and the cursors of all pages.
async fn walk(http: &Http, query: &str) -> (Vec<String>, Vec<String>) {
    let (mut found, mut cursors) = (Vec::new(), Vec::<String>::new());
    loop {
        let after = encode(cursors.last().map_or("", String::as_str));
        let page = http.get(&format!("/v1/locks?{query}&after={after}")).await.expect(200);
        found.extend(names(&page));
        let Some(next) = page["next"].as_str() else { return (found, cursors) };
        assert!(cursors.last().is_none_or(|last| last.as_str() < next), "{next} after {cursors:?}");
        cursors.push(next.into());
    }
}

#[tokio::test]
async fn a_listing_shows_holders_and_waiters_but_no_key() {
    let service = Service::start().await;
    let http = &service.http;
    let request = json!({"name": "job", "ttl_ms": 600_000, "owner": "first", "payload": "10.0.0.7"});
    let held = http.post("/v1/acquire", request).await.expect(200);
    let second = http.clone();
    let _waiter =
        tokio::spawn(async move { second.wait_for(json!({"name": "job", "owner": "second"})).await });
    http.await_metrics(&[r#"service_waiters{engine="sqlite",group="other"} 1"#]).await;

    let answer = http.get("/v1/locks").await;
    assert!(!answer.text.contains(held["key"].as_str().unwrap()));
    let page = answer.expect(200);
    assert_eq!((names(&page), &page["next"]), (vec!["job".into()], &Value::Null));
    let lock = &page["locks"][0];
    let (holder, waiter) = (&lock["holders"][0], &lock["waiters"][0]);
    assert_eq!(lock["capacity"], 1);
    assert_eq!(holder["token"], held["token"]);
    assert_eq!((&holder["owner"], &holder["payload"]), (&json!("first"), &json!("10.0.0.7")));
    assert!((1..=600_000).contains(&holder["ttl_left_ms"].as_u64().unwrap()));
    assert_eq!((&waiter["owner"], &waiter["token"]), (&json!("second"), &Value::Null));
}

#[tokio::test]
async fn names_with_url_syntax_stay_intact() {
    let service = Service::start().await;
    let http = &service.http;
    let mut all = ["a/b", "../a", "..", "a%2Fb", "100%", "a+b", "a b", " ", "a&limit=1#?", "é/雪"];
    for name in all {
        let token = &http.hold(name).await["token"];
        let lock = http.show(name).await;
        assert_eq!((&lock["name"], &lock["holders"][0]["token"]), (&json!(name), token));
        assert_eq!(walk(http, &format!("prefix={}", encode(name))).await.0[0], name);
        assert_eq!(
            http.post("/v1/check", json!({"name": name, "token": token})).await.expect(200)["held"],
            true
        );
    }
    all.sort_unstable();
    assert_eq!(walk(http, "limit=1").await.0, all);
    assert_eq!(http.get("/v1/lock?name=a+b").await.expect(200)["name"], "a b");
}

#[tokio::test]
async fn a_page_has_a_hundred_locks_by_default() {
    let service = Service::start().await;
    for half in [0..51, 51..101] {
        let claim = |n| json!({"name": format!("n{n:03}"), "key": new_key(), "capacity": 1, "weight": 1, "ttl_ms": 600_000, "owner": ""});
        service
            .http
            .post("/v1/batch/join", json!({"claims": half.map(claim).collect::<Vec<_>>()}))
            .await
            .expect(200);
    }
    let page = service.http.get("/v1/locks").await.expect(200);
    assert_eq!((names(&page).len(), &page["next"]), (100, &json!("n099")));
    assert_eq!(walk(&service.http, "limit=1000").await.0.len(), 101);
}

#[tokio::test]
async fn a_large_lock_is_shown_whole_and_ends_its_page() {
    let redis = Redis::start().unwrap();
    for (service, batches) in [(Service::start().await, 32), (Service::on(&redis.url(), |_| {}).await, 64)] {
        let (http, owner) = (&service.http, "\"\u{1}é");
        let claim = |_| json!({"name": "a", "key": new_key(), "capacity": 9000, "weight": 1, "ttl_ms": 600_000, "owner": owner});
        for _ in 0..batches {
            http.post("/v1/batch/join", json!({"claims": (0..64).map(claim).collect::<Vec<_>>()}))
                .await
                .expect(200);
        }
        http.hold("b").await;
        assert_eq!(walk(http, "limit=10").await, (vec!["a".into(), "b".into()], vec!["a".into()]));
        let followed = http.get("/v1/lock?name=a&wait_ms=25000").await;
        let lock: wire::Lock = serde_json::from_str(&followed.text).unwrap();
        assert_eq!((lock.holders.len(), lock.waiters.len()), (batches * 64, 0));
        assert!(lock.holders.iter().all(|holder| holder.owner == owner));
    }
}

#[tokio::test]
async fn companions_are_listed_only_on_request() {
    let service = Service::start().await;
    for name in ["a", "a#leasehold-leader", "b"] {
        service.http.hold(name).await;
    }
    assert_eq!(walk(&service.http, "limit=1").await.0, ["a", "b"]);
    assert_eq!(walk(&service.http, "companions=true").await.0, ["a", "a#leasehold-leader", "b"]);
}

/// Runs on two engines, because Redis answers `limit=1` by an exact lookup, and SQLite by a scan.
#[tokio::test]
async fn pages_and_cursors_stay_within_the_prefixes() {
    let (redis, (spy, _directory), tokens) = (Redis::start().unwrap(), Spy::start().await, TokensFile::new());
    let root = tokens.grant("root", &[], ALL_RIGHTS);
    let narrow = tokens.grant("narrow", &["shop/", "jobs/", "shop/eu/", "none/"], &[Right::Read]);
    let on_redis = Service::on(&redis.url(), |config| config.tokens = Some(tokens.path.clone())).await;
    let on_sqlite = Service::over(spy.clone(), |config| config.tokens = Some(tokens.path.clone())).await;
    let own = ["jobs/1", "jobs/2", "shop/", "shop/1", "shop/eu/1"];
    for service in [on_redis, on_sqlite] {
        for name in own.into_iter().chain(["a", "jobs", "k/secret", "shop", "shop0", "z"]) {
            service.client_with(&root).hold(name).await;
        }
        let http = service.client_with(&narrow);
        for limit in 1..=6 {
            let (found, cursors) = walk(&http, &format!("limit={limit}")).await;
            assert_eq!(found, own, "limit {limit}");
            let is_own =
                |cursor: &String| ["jobs/", "none/", "shop/"].iter().any(|own| cursor.starts_with(own));
            assert!(cursors.iter().all(is_own), "{cursors:?}");
        }
        assert_eq!(walk(&http, "prefix=sh").await.0, own[2..]);
        assert_eq!(names(&http.get("/v1/locks?after=k").await.expect(200)), own[2..]);
    }
    assert!(spy.reads().iter().all(|prefix| ["jobs/", "none/", "shop/"].contains(&prefix.as_str())));
}

#[tokio::test]
async fn reading_needs_the_right_and_the_prefix() {
    let tokens = TokensFile::new();
    let reader = tokens.grant("reader", &["shop/"], &[Right::Read]);
    let locker = tokens.grant("locker", &[], &[Right::Lock]);
    let service = Service::with(|config| config.tokens = Some(tokens.path.clone())).await;
    let (reader, locker) = (service.client_with(&reader), service.client_with(&locker));
    for (http, name, status) in [
        (&reader, "shop/1", 200),
        (&reader, "bank/1", 403),
        (&locker, "shop/1", 403),
        (&service.http, "shop/1", 401),
    ] {
        http.get(&format!("/v1/locks?prefix={name}")).await.expect(status);
        http.get(&format!("/v1/lock?name={name}")).await.expect(status);
        http.post("/v1/check", json!({"name": name, "token": 1})).await.expect(status);
    }
}

#[tokio::test]
async fn an_invalid_query_is_refused_with_its_cause() {
    let service = Service::start().await;
    for (path, cause) in [
        ("/v1/locks?limit=0", "use 1 to 1000"),
        ("/v1/locks?limit=1001", "use 1 to 1000"),
        ("/v1/locks?prefix=a%00", "`prefix` is invalid"),
        ("/v1/locks?after=%0A", "`after` is invalid"),
        ("/v1/locks?prefx=a", "unknown field `prefx`"),
        ("/v1/lock", "missing field `name`"),
        ("/v1/lock?name=", "name is empty"),
        ("/v1/lock?name=a&not_token=9007199254740992", "below 2^53"),
        ("/v1/lock?name=a&wait_ms=25001", "use at most 25000"),
    ] {
        let problem = service.http.get(path).await.expect(400);
        assert!(problem["detail"].as_str().unwrap().contains(cause), "{path}: {problem}");
    }
}

#[tokio::test]
async fn check_reports_a_token_as_held_until_its_release() {
    let service = Service::start().await;
    let http = &service.http;
    let check =
        async |token| http.post("/v1/check", json!({"name": "job", "token": token})).await.expect(200);
    let not_held = json!({"held": false, "revoked": false, "ttl_left_ms": null});
    let held = http.hold("job").await;
    let token = held["token"].as_u64().unwrap();
    let state = check(token).await;
    assert_eq!((&state["held"], &state["revoked"]), (&json!(true), &json!(false)));
    assert!((1..=600_000).contains(&state["ttl_left_ms"].as_u64().unwrap()));
    for other in [0, token + 1] {
        assert_eq!(check(other).await, not_held);
    }
    for (path, mut request) in [
        ("/v1/check", json!({})),
        ("/v1/unlock", json!({})),
        ("/v1/renew", json!({"key": held["key"], "ttl_ms": 600_000})),
    ] {
        (request["name"], request["token"]) = ("job".into(), leasehold::TOKEN_END.into());
        http.post(path, request).await.expect(400);
    }
    http.release("job", &held).await.expect(204);
    assert_eq!(check(token).await, not_held);
    assert_eq!(
        http.show("job").await,
        json!({"name": "job", "capacity": null, "holders": [], "waiters": []})
    );
}

/// How many `SCAN` requests the server has received.
fn scans(redis: &Redis) -> usize {
    let statistics = redis.command(["INFO", "commandstats"]).unwrap();
    let calls =
        statistics.text().split_once("cmdstat_scan:calls=").map(|(_, rest)| rest.split(',').next().unwrap());
    calls.map_or(0, |calls| calls.parse().unwrap())
}

#[tokio::test]
async fn a_listing_scans_once_at_each_replica_and_serves_no_other_listing() {
    let redis = Redis::start().unwrap();
    let replicas = [Service::on(&redis.url(), |_| {}).await, Service::on(&redis.url(), |_| {}).await];
    let mut all: Vec<String> = (10..30).map(|n| format!("order/{n}")).collect();
    for name in &all {
        replicas[0].http.hold(name).await;
    }
    let page = async |nth: usize, previous: &Value| {
        let [after, id] = ["next", "listing"].map(|key| encode(previous[key].as_str().unwrap_or_default()));
        replicas[nth % 2].http.get(&format!("/v1/locks?limit=2&after={after}&listing={id}")).await.expect(200)
    };
    let before = scans(&redis);
    let mut pages = vec![page(0, &Value::Null).await];
    let one_scan = scans(&redis) - before;
    for nth in 1..9 {
        pages.push(page(nth, &pages[nth - 1]).await);
    }
    assert_eq!(pages.iter().flat_map(names).collect::<Vec<_>>(), all[..18]);
    assert_eq!(scans(&redis) - before, 3 * one_scan);

    // Both replicas now keep a scan that lacks this lock.
    all.push("order/30".into());
    replicas[0].http.hold("order/30").await;
    assert_eq!(walk(&replicas[0].http, "limit=2").await.0, all);
    for id in [json!("unknown"), json!("0".repeat(32))] {
        assert_eq!(names(&page(0, &json!({"next": "order/28", "listing": id})).await), all[19..]);
    }
    let mut pages = vec![page(0, &json!({"listing": pages[0]["listing"]})).await];
    for nth in 1..11 {
        pages.push(page(nth, &pages[nth - 1]).await);
    }
    assert_eq!(pages.iter().flat_map(names).collect::<Vec<_>>(), all);
    assert_eq!((&pages[10]["next"], pages[10].get("listing")), (&Value::Null, None));
}

#[tokio::test]
async fn the_client_passes_the_listing_on() {
    let redis = Redis::start().unwrap();
    let service = Service::on(&redis.url(), |_| {}).await;
    let all: Vec<String> = (0..6).map(|n| format!("order/{n}")).collect();
    for name in &all {
        service.http.hold(name).await;
    }
    let client = leasehold::connect(&format!("leasehold://{}", service.address)).await.unwrap();
    let mut costs = Vec::new();
    for keeps_handle in [true, false] {
        let (kept, before, mut found, mut after) = (ListingHandle::new(), scans(&redis), Vec::new(), None);
        for _ in &all {
            let handle = if keeps_handle { &kept } else { &ListingHandle::new() };
            let page =
                client.inspect_with(Query { after, limit: 1, ..Query::default() }, handle).await.unwrap();
            found.extend(page.queues.iter().map(|queue| queue.name.to_string()));
            after = page.next;
        }
        assert_eq!((&found, after), (&all, None));
        costs.push(scans(&redis) - before);
    }
    assert_eq!(costs[0] * 3, costs[1], "two scans with the listing's id, and six without");
}

#[tokio::test]
async fn an_incomplete_listing_is_reported_to_the_caller() {
    for is_incomplete in [false, true] {
        let (spy, _directory) = Spy::start().await;
        spy.is_resharding.store(is_incomplete, Ordering::SeqCst);
        let service = Service::over(spy, |_| {}).await;
        service.http.hold("a").await;
        let page = service.http.get("/v1/locks").await.expect(200);
        assert_eq!(page.get("incomplete"), is_incomplete.then_some(&Value::Bool(true)));
        let client = leasehold::connect(&format!("leasehold://{}", service.address)).await.unwrap();
        let page = client.inspect(Query { limit: 10, ..Query::default() }).await.unwrap();
        assert_eq!((page.queues.len(), page.incomplete.is_some()), (1, is_incomplete));
        // The same flag keeps the service from forgetting the claims that its own scan has missed.
        assert_eq!(service.http.get("/dashboard/overview").await.expect(200)["truncated"], is_incomplete);
    }
}
