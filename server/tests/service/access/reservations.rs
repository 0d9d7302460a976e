//! A reservation belongs to the principal that has made it.

use std::time::Duration;

use leasehold::{Client, ErrorKind, IfFree};
use leasehold_server::Right;
use serde_json::json;

use super::{TokensFile, logged};
use crate::support::{Service, within};
use crate::tokens::{ALL_RIGHTS, grant};

const HOUR: Duration = Duration::from_secs(3600);
const MONTH: Duration = Duration::from_secs(31 * 24 * 3600);
const USER: &[Right] = &[Right::Read, Right::Lock];

async fn connect(service: &Service, secret: &str) -> Client {
    within(leasehold::connect(&format!("leasehold://{}?token={secret}", service.address)).into_future())
        .await
        .unwrap()
}

#[tokio::test]
async fn only_its_principal_and_an_administrator_can_use_a_reservation() {
    let file = TokensFile::new();
    let secrets = [("ci", USER), ("shop", USER), ("root", ALL_RIGHTS)];
    let [ci, shop, root] = secrets.map(|(name, rights)| file.grant(name, &[], rights));
    let service = file.serve(|_| {}).await;
    let mutex = async |secret: &str| connect(&service, secret).await.mutex("m").unwrap();

    let token = mutex(&ci).await.payload("demo").reserve(MONTH).await.unwrap().unwrap();
    let lock = service.client_with(&shop).get("/v1/lock?name=m").await.expect(200);
    assert_eq!(lock["holders"][0]["payload"], "#leasehold-reservation demo");
    let other = mutex(&shop).await;
    for error in [
        other.extend_reservation(token, HOUR).await.unwrap_err(),
        other.work_under(token, HOUR).await.unwrap_err(),
        other.end_reservation(token).await.unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
        assert!(error.to_string().contains("`shop` has not made this reservation"), "{error}");
    }

    let own = mutex(&ci).await;
    own.extend_reservation(token, MONTH).await.unwrap();
    own.work_under(token, HOUR).await.unwrap().release().await.unwrap();
    assert!(own.end_reservation(token).await.unwrap());
    assert_eq!(logged("remove:"), 0);

    let (token, admin) = (own.reserve(HOUR).await.unwrap().unwrap(), mutex(&root).await);
    admin.extend_reservation(token, HOUR).await.unwrap();
    assert!(admin.end_reservation(token).await.unwrap());
    assert!(logged("remove:") > 0 && other.try_lock().await.if_free().unwrap().is_some());
}

#[tokio::test]
async fn an_unlock_ends_a_reservation_once_no_work_runs_under_it() {
    let file = TokensFile::new();
    let secret = file.grant("root", &[], ALL_RIGHTS);
    let service = file.serve(|_| {}).await;
    let (mutex, http) = (connect(&service, &secret).await.mutex("m").unwrap(), service.client_with(&secret));
    for has_work in [false, true] {
        let token = mutex.reserve(HOUR).await.unwrap().unwrap();
        let work = if has_work { Some(mutex.work_under(token, HOUR).await.unwrap()) } else { None };
        let unlocked = http.post("/v1/unlock", json!({ "name": "m", "token": token })).await.expect(200);
        assert_eq!(unlocked["free_in_ms"] != 0, has_work);
        if let Some(work) = work {
            assert!(mutex.try_lock().await.if_free().unwrap().is_none());
            drop(work.release().await);
        }
        within(mutex.lock()).await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn an_ordinary_hold_gains_nothing_from_the_rules_for_reservations() {
    let file = TokensFile::new();
    let secret = file.grant("ci", &[], USER);
    let service = file.serve(|_| {}).await;
    let (http, client) = (service.client_with(&secret), connect(&service, &secret).await);
    let guard = client.mutex("m").unwrap().lock().await.unwrap();
    let id = http.get("/v1/lock?name=m").await.expect(200)["holders"][0]["id"].clone();
    http.post("/v1/remove", json!({"name": "m", "id": id})).await.expect(403);
    let claims = json!([
        {"name": "m", "key": id, "ttl_ms": 60_000},
        {"name": "m", "key": guard.id(), "ttl_ms": 2 * 86_400_000},
    ]);
    let results = &http.post("/v1/batch/refresh", json!({"claims": claims})).await.expect(200)["results"];
    assert_eq!([&results[0]["state"], &results[1]["error"]["code"]], ["gone", "invalid"], "{results}");
}

#[tokio::test]
async fn a_bearer_token_limits_reservations_and_their_extensions() {
    let file = TokensFile::new();
    let mut limited = grant("ci", &[], USER);
    limited.max_ttl = Some(HOUR);
    let secret = file.create(&limited);
    let service = file.serve(|_| {}).await;
    let (http, mutex) = (service.client_with(&secret), connect(&service, &secret).await.mutex("m").unwrap());
    assert_eq!(mutex.reserve(HOUR * 2).await.unwrap_err().kind(), ErrorKind::InvalidInput);
    mutex.reserve(HOUR).await.unwrap().unwrap();
    let id = http.get("/v1/lock?name=m").await.expect(200)["holders"][0]["id"].clone();
    let claims =
        json!([{"name": "m", "key": id, "ttl_ms": 3_600_000}, {"name": "m", "key": id, "ttl_ms": 3_600_001}]);
    let results = &http.post("/v1/batch/refresh", json!({"claims": claims})).await.expect(200)["results"];
    assert_eq!([&results[0]["state"], &results[1]["error"]["code"]], ["held", "invalid"], "{results}");
}

#[tokio::test]
async fn an_owner_id_counts_only_within_its_principal() {
    let file = TokensFile::new();
    let [ci, shop, root] = [("ci", USER), ("shop", USER), ("root", ALL_RIGHTS)]
        .map(|(name, rights)| file.grant(name, &[], rights));
    let service = file.serve(|_| {}).await;
    let by_id =
        async |secret: &str| connect(&service, secret).await.mutex("m").unwrap().reservation("7").unwrap();
    let request = json!({"name": "m", "owner_id": "7", "for_ms": 3_600_000});
    let token =
        service.client_with(&ci).post("/v1/reserve", request.clone()).await.expect(200)["token"].clone();
    for secret in [&shop, &root] {
        let (http, reservation) = (service.client_with(secret), by_id(secret).await);
        assert!(reservation.reserve(HOUR).await.unwrap().is_none() && !reservation.end().await.unwrap());
        assert_eq!(http.post("/v1/reserve", request.clone()).await.expect(409)["code"], "busy");
        http.post("/v1/extend", request.clone()).await.expect(410);
        http.post("/v1/end", json!({"name": "m", "owner_id": "7"})).await.expect(410);
    }
    service.client_with(&shop).post("/v1/end", json!({"name": "m", "token": token})).await.expect(403);
    assert_eq!(by_id(&ci).await.reserve(HOUR).await.unwrap().unwrap().token.get(), token);
    service.client_with(&root).post("/v1/end", json!({"name": "m", "token": token})).await.expect(200);
}

#[tokio::test]
async fn the_plain_routes_reserve_extend_read_and_end() {
    let file = TokensFile::new();
    let secret = file.grant("ci", &["app/"], USER);
    let service = file.serve(|_| {}).await;
    let (http, client) = (service.client_with(&secret), connect(&service, &secret).await);
    let mutex = client.mutex("app/m").unwrap();
    let request =
        json!({"name": "app/m", "owner_id": "7", "for_ms": 60_000, "wait_ms": 25_000, "payload": "demo"});
    let holder = mutex.lock().await.unwrap();
    let release = async {
        while http.get("/v1/lock?name=app/m").await.expect(200)["waiters"] == json!([]) {}
        holder.release().await.unwrap();
    };
    let token =
        tokio::join!(http.post("/v1/reserve", request.clone()), release).0.expect(200)["token"].clone();
    assert_eq!(http.post("/v1/reserve", request).await.expect(200)["token"], token);
    let extended = http
        .post("/v1/extend", json!({"name": "app/m", "token": token, "for_ms": 3_600_000}))
        .await
        .expect(200);
    assert!(extended["for_ms"].as_u64() >= Some(3_600_000), "{extended}");

    let read = async || {
        http.get("/v1/reservations?name=app/m&owner_id=7").await.expect(200)["reservations"][0].clone()
    };
    let idle = read().await;
    assert_eq!([&idle["state"], &idle["owner"], &idle["payload"]], ["idle", "ci", "demo"]);
    let work = mutex.reservation("7").unwrap().work_under(HOUR).await.unwrap();
    let busy = read().await;
    assert_eq!([&busy["state"], &busy["worker"]], ["in-use", client.owner()]);
    assert_eq!(
        http.get("/v1/lock?name=app/m").await.expect(200)["holders"][0]["reservation"]["state"],
        "in-use"
    );
    let end = json!({"name": "app/m", "owner_id": "7"});
    assert_eq!(http.post("/v1/end", end.clone()).await.expect(202)["state"], "ending");
    assert!(mutex.try_lock().await.if_free().unwrap().is_none());
    drop(work.release().await);
    within(mutex.lock()).await.unwrap().release().await.unwrap();
    http.post("/v1/end", end).await.expect(410);

    let pool = json!({"name": "app/p", "owner_id": "7", "for_ms": 60_000, "one_of": ["a", "b"]});
    http.post("/v1/reserve", pool.clone()).await.expect(200);
    http.post("/v1/end", json!({"name": "app/p", "owner_id": "7", "pool": true})).await.expect(200);
    for _ in 0..2 {
        assert_eq!(http.post("/v1/reserve", pool.clone()).await.expect(200)["name"], "app/p/a");
    }
    assert_eq!(
        http.post("/v1/end", json!({"name": "app/p/a", "owner_id": "7"})).await.expect(200)["state"],
        "ended"
    );
    let permits =
        |count| json!({"name": "app/s", "owner_id": "7", "for_ms": 60_000, "permits": count, "of": 3});
    http.post("/v1/reserve", permits(2)).await.expect(200);
    assert_eq!(http.post("/v1/reserve", permits(1)).await.expect(409)["code"], "conflict");
    for (status, request) in [
        (400, json!({"name": "app/m", "for_ms": 1000})),
        (400, json!({"name": "app/m", "owner_id": "", "for_ms": 1000})),
        (400, json!({"name": "app/m", "owner_id": "7", "for_ms": 0})),
        (403, json!({"name": "other", "owner_id": "7", "for_ms": 1000})),
    ] {
        http.post("/v1/reserve", request).await.expect(status);
    }
}
