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
