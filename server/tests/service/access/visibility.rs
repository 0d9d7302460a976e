//! What the log and the metrics say about callers and outages.

use leasehold_server::Right;
use leasehold_testkit::redis::Redis;
use serde_json::json;

use super::{TokensFile, logged, record_log};
use crate::support::{Service, eventually};

#[tokio::test]
async fn rejections_are_logged_per_cause_and_counted_per_principal() {
    let file = TokensFile::new();
    let (reader, shop) = (file.grant("reader", &[], &[Right::Read]), file.locker("shop"));
    let service = file.serve(|_| {}).await;
    for n in 0..3 {
        service.client_with(&format!("{shop}{n}")).get(&format!("/v1/info?token={shop}")).await.expect(401);
        service.client_with(&reader).post("/v1/acquire", json!({"name": "a"})).await.expect(403);
    }
    service.client_with(&shop).hold("a").await;
    assert_eq!(logged("refused `/v1/info` from 127.0.0.1: the bearer token is unknown or revoked"), 1);
    assert_eq!(logged("refused `/v1/acquire` from 127.0.0.1: `reader` lacks the right `lock`"), 1);
    assert_eq!(logged("lht_"), 0);
    let expected = [
        r#"service_principal_requests_total{principal="reader",route="/v1/acquire",status="403"} 3"#,
        r#"service_principal_requests_total{principal="shop",route="/v1/acquire",status="200"} 1"#,
        r#"service_requests_total{route="/v1/info",status="401"} 3"#,
    ];
    service.client_with(&reader).await_metrics(&expected).await;
}

async fn probe_until_logged(service: &Service, text: &str) {
    eventually(async || {
        service.http.get("/readyz").await;
        (logged(text) > 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn readiness_probes_log_an_outage_and_its_changed_cause() {
    let redis = Redis::builder().password("engine-secret").start().unwrap();
    let service = Service::on(&redis.url(), record_log).await;
    redis.kill().unwrap();
    probe_until_logged(&service, "the engine has failed").await;
    redis.restart().unwrap();
    let mut admin = redis.connect().unwrap();
    admin.command(["CONFIG", "SET", "requirepass", "other-secret"]).unwrap();
    probe_until_logged(&service, "rejected the user name or password").await;
    admin.command(["CONFIG", "SET", "requirepass", "engine-secret"]).unwrap();
    probe_until_logged(&service, "reachable again").await;
    assert_eq!(["has failed", "-secret"].map(logged), [1, 0]);
}
