//! `/healthz`, `/readyz` and `/metrics`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::sync::atomic::Ordering;

use leasehold::Pattern;
use leasehold_server::Right;
use leasehold_testkit::prometheus::promtool;
use leasehold_testkit::redis::Redis;
use serde_json::json;

use crate::spy::Spy;
use crate::support::{Answer, Http, Service, eventually};
use crate::tokens::TokensFile;

async fn await_readiness(http: &Http, status: u16) -> Answer {
    eventually(async || Some(http.get("/readyz").await).filter(|answer| answer.status == status)).await
}

#[tokio::test]
async fn readiness_and_holder_gauges_reflect_an_engine_outage() {
    let redis = Redis::builder().password("engine-secret").start().unwrap();
    let service = Service::on(&redis.url(), |_| {}).await;
    let (http, holders) = (&service.http, r#"service_holders{engine="redis",group="other"} 0"#);
    await_readiness(http, 200).await;
    http.await_metrics(&[holders]).await;

    redis.kill().unwrap();
    let unready = await_readiness(http, 503).await;
    assert_eq!(unready.json["detail"], "the engine does not answer; run `leasehold doctor` on it");
    http.get("/healthz").await.expect(200);
    let scrape = eventually(async || {
        Some(http.get("/metrics").await.text).filter(|text| !text.contains("service_holders"))
    })
    .await;
    assert!(scrape.contains(r#"leasehold_service_requests_total{route="/readyz",status="503"}"#), "{scrape}");

    redis.restart().unwrap();
    await_readiness(http, 200).await;
    http.await_metrics(&[holders]).await;
}

#[tokio::test]
async fn one_tier_that_answers_keeps_the_replica_ready() {
    let (redis, directory) = (Redis::start().unwrap(), leasehold_testkit::scratch().unwrap());
    let (path, url) = (directory.path().display(), redis.url());
    let config = format!(
        r#"engines.cache.url = "{url}"
           engines.file.url = "sqlite:{path}/service.db"
           routes = [{{ pattern = "carts/**", engine = "cache" }}, {{ pattern = "jobs/**", engine = "file" }}]"#
    );
    fs::write(format!("{path}/leasehold.toml"), config).unwrap();
    redis.kill().unwrap();
    let service = Service::on(&format!("config:{path}/leasehold.toml"), |_| {}).await;
    let http = &service.http;
    await_readiness(http, 200).await;
    http.post("/v1/acquire", json!({"name": "jobs/1"})).await.expect(200);
    http.await_metrics(&[
        r#"wait_duration_seconds_count{engine="file",group="other",outcome="acquired"} 1"#,
        r#"lost_total{engine="cache",group="other"} 0"#,
    ])
    .await;
    http.get("/v1/lock?name=unrouted").await.expect(400);
}

#[tokio::test]
async fn a_stopping_replica_is_not_ready() {
    let (spy, _directory) = Spy::start().await;
    spy.hang_reads.store(true, Ordering::SeqCst);
    let service = Service::over(spy.clone(), |_| {}).await;
    let http = service.http.clone();
    let probe = tokio::spawn(async move { http.get("/readyz").await });
    eventually(async || spy.reads().pop()).await;
    service.stop().await;
    assert_eq!(probe.await.unwrap().expect(503)["detail"], "the service is stopping; use another replica");
}

#[tokio::test]
async fn only_the_metrics_need_a_bearer_token() {
    let tokens = TokensFile::new();
    let (reader, locker) =
        (tokens.grant("reader", &[], &[Right::Read]), tokens.grant("locker", &[], &[Right::Lock]));
    let service = Service::with(|config| config.tokens = Some(tokens.path.clone())).await;
    for (path, status) in [("/healthz", 200), ("/readyz", 200), ("/openapi.json", 200), ("/metrics", 401)] {
        service.http.get(path).await.expect(status);
    }
    service.client_with(&locker).get("/metrics").await.expect(403);
    let scrape = service.client_with(&reader).get("/metrics").await;
    assert_eq!(scrape.headers["content-type"], "text/plain; version=0.0.4; charset=utf-8");
}

/// Uses a service so that every kind of metric has a value, and returns the scrape.
async fn scrape_after_use() -> String {
    let service = Service::with(|config| config.metric_groups = vec![Pattern::new("shop/*").unwrap()]).await;
    let http = &service.http;
    let (released, lost) = (http.hold("shop/private-1").await, http.hold("shop/private-2").await);
    http.hold("private-3").await;
    http.hold("private-3#leasehold-leader").await;
    http.post("/v1/acquire", json!({"name": "shop/private-1", "owner": "private"})).await.expect(409);
    http.renew("shop/private-1", &released).await.expect(200);
    http.release("shop/private-1", &released).await.expect(204);
    http.post("/v1/unlock", json!({"name": "shop/private-2", "token": lost["token"]})).await.expect(200);
    http.renew("shop/private-2", &lost).await.expect(410);
    let cancelled = http.hold("private-4").await;
    http.post("/v1/release", json!({"name": "private-4", "key": cancelled["key"], "cancel": true}))
        .await
        .expect(204);
    http.record_job("report", &[(1, json!("succeeded"))]).await;
    http.get("/private?private").await.expect(404);
    http.await_metrics(&[
        r#"wait_duration_seconds_count{engine="sqlite",group="shop/*",outcome="acquired"} 2"#,
        r#"wait_duration_seconds_bucket{engine="sqlite",group="shop/*",outcome="busy",le="60"} 1"#,
        r#"wait_duration_seconds_count{engine="sqlite",group="shop/*",outcome="timed_out"} 0"#,
        r#"hold_duration_seconds_bucket{engine="sqlite",group="shop/*",outcome="released",le="900"} 1"#,
        r#"hold_duration_seconds_count{engine="sqlite",group="shop/*",outcome="lost"} 1"#,
        r#"renewals_total{engine="sqlite",group="shop/*",outcome="ok"} 1"#,
        r#"renewals_total{engine="sqlite",group="shop/*",outcome="failed"} 1"#,
        r#"lost_total{engine="sqlite",group="shop/*"} 1"#,
        r#"lost_total{engine="sqlite",group="other"} 0"#,
        r#"engine_request_duration_seconds_count{engine="sqlite",verb="join",error_type="none"} 6"#,
        r#"service_holders{engine="sqlite",group="shop/*"} 1"#,
        r#"service_holders{engine="sqlite",group="other"} 1"#,
        r#"service_requests_total{route="/v1/acquire",status="200"} 5"#,
        r#"service_requests_total{route="/v1/acquire",status="409"} 1"#,
        r#"service_requests_total{route="other",status="404"} 1"#,
        "service_open_requests 0",
    ])
    .await
}

#[tokio::test]
async fn the_metrics_count_by_group_and_are_documented() {
    let scrape = scrape_after_use().await;
    assert!(!scrape.contains("private"), "{scrape}");
    let emitted: BTreeSet<_> =
        scrape.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
    let read = |file| fs::read_to_string(format!("{}/../{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let manual = read("docs/reference/metrics.md");
    let section = manual.split_once("## The lock service").unwrap().1;
    for metric in &emitted {
        assert!(section.contains(&format!("`{metric}`")), "{metric} is not documented");
    }
    let text = read("monitoring/dashboard.json") + &read("docs/monitoring.md") + &manual;
    for word in text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_') {
        assert!(!word.starts_with("leasehold_service_") || emitted.contains(word), "{word} is not emitted");
    }
}

#[tokio::test]
#[ignore = "long: needs promtool"]
async fn promtool_accepts_a_scrape() {
    let directory = leasehold_testkit::scratch().unwrap();
    let path = directory.path().join("scrape");
    fs::write(&path, scrape_after_use().await).unwrap();
    let output =
        promtool().unwrap().args(["check", "metrics"]).stdin(File::open(path).unwrap()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test]
async fn scrape_counts_queue_and_backlog_at_the_poll_limit() {
    let (spy, _directory) = Spy::start().await;
    let window = leasehold::Engine::info(&*spy).window;
    let service = Service::over(spy, |config| config.limits.polls = window + 3).await;
    service.http.hold("job").await;
    for _ in 0..window + 3 {
        let http = service.http.clone();
        tokio::spawn(async move { http.wait_for(json!({"name": "job"})).await });
    }
    let expected = [
        format!(r#"service_waiters{{engine="sqlite",group="other"}} {window}"#),
        r#"service_backlog{engine="sqlite",group="other"} 3"#.into(),
        format!("service_open_requests {}", window + 3),
    ];
    service.http.await_metrics(&expected.each_ref().map(String::as_str)).await;
    eventually(async || (service.http.get("/v1/locks").await.status == 429).then_some(())).await;
}
