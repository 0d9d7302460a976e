//! A service with a configuration file.

use std::path::Path;
use std::time::Duration;

use leasehold::{EngineInfo, ErrorKind, Guarantee, IfFree, Name, Purpose, Query};
use leasehold_testkit::TempDir;
use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::redis::Redis;

use super::{TTL, assert_says, connect, lock, try_lock};
use crate::support::{Service, eventually};

fn file(directory: &Path, name: &str, text: &str) -> String {
    let path = directory.join(name);
    std::fs::write(&path, text).unwrap();
    format!("config:{}", path.display())
}

async fn routed(fencing: &str) -> (TempDir, Service) {
    let directory = leasehold_testkit::scratch().unwrap();
    let text = format!(
        "engines.a.url = 'sqlite:a.db'\nengines.b.url = 'sqlite:b.db'\n\
         [[routes]]\npattern = 'pay/*'\nengine = 'a'\n{fencing}\n\
         [[routes]]\npattern = 'jobs/**'\nengine = 'b'\nttl = '5m'\nmax_ttl = '6m'\n"
    );
    let service = Service::on(&file(directory.path(), "service.toml", &text), |_| {}).await;
    (directory, service)
}

/// A client whose own configuration file sends every name to the service.
async fn through_a_file(directory: &Path, service: &Service) -> leasehold::Client {
    let text = format!(
        "engines.s.url = 'leasehold://{}'\n[[routes]]\npattern = '**'\nengine = 's'\n",
        service.address
    );
    leasehold::connect(&file(directory, "client.toml", &text)).ttl(TTL / 2).await.unwrap()
}

#[tokio::test]
async fn each_route_reports_the_costs_of_its_own_engine() {
    let (directory, server) = (leasehold_testkit::scratch().unwrap(), DynamoDb::start().unwrap());
    let text = format!(
        "engines.a.url = 'sqlite:a.db'\nengines.b.url = '{}'\n\
         [[routes]]\npattern = 'a/*'\nengine = 'a'\n[[routes]]\npattern = 'b/*'\nengine = 'b'\n",
        server.url()
    );
    let service = Service::on(&file(directory.path(), "service.toml", &text), |_| {}).await;
    let client = connect(service.address).await;
    let flags = |info: &EngineInfo| (info.keeps_records, info.scans_are_billed, info.is_service);
    let route = |name| client.route(&Name::new(name).unwrap()).unwrap().unwrap();
    assert_eq!(flags(&route("a/1").info), (false, false, true));
    assert_eq!(flags(&route("b/1").info), (true, true, true));
    assert_eq!(flags(client.info()), (true, true, true));
}

#[tokio::test]
async fn the_client_applies_the_routes_of_the_service() {
    let (_directory, service) = routed("fencing = 'required'").await;
    let client = connect(service.address).await;
    client.require([Guarantee::Purpose(Purpose::Correctness)]).unwrap();
    assert_says(&try_lock(&client, "pay/1").await.unwrap_err(), ErrorKind::InvalidInput, "`.fenced()`");
    assert_says(
        &try_lock(&client, "other").await.unwrap_err(),
        ErrorKind::InvalidInput,
        "`pay/*`, `jobs/**`",
    );
    let too_long = client.mutex("jobs/1").unwrap().ttl(TTL).try_lock().await.if_free().unwrap_err();
    assert_says(&too_long, ErrorKind::InvalidInput, "at most 6m");
    let companion = Name::new("pay/1").unwrap().companion("leader").unwrap();
    assert!(client.route(&companion).unwrap().unwrap().fencing_required);

    let _payment = client.mutex("pay/1").unwrap().fenced().lock().await.unwrap();
    assert!(lock(&client, "jobs/1").await.remaining() < Duration::from_secs(300));
    let tiers = client.engine().router().unwrap().tiers();
    let page =
        tiers[0].engine.inspect(Query { prefix: "pay/".into(), after: None, limit: usize::MAX }, None).await;
    assert_eq!(page.unwrap().queues[0].name.as_str(), "pay/1");
}

#[tokio::test]
async fn a_configuration_file_cannot_hide_mandatory_fencing() {
    let (directory, service) = routed("fencing = 'required'").await;
    let client = through_a_file(directory.path(), &service).await;
    assert_says(
        &try_lock(&client, "pay/1").await.unwrap_err(),
        ErrorKind::Unsupported,
        "`pay/*` requires fencing",
    );
}

#[tokio::test]
async fn a_service_can_be_a_tier() {
    let (directory, routed) = routed("").await;
    for service in [Service::start().await, routed] {
        let client = through_a_file(directory.path(), &service).await;
        let _guard = lock(&client, "pay/1").await;
        assert!(try_lock(&connect(service.address).await, "pay/1").await.unwrap().is_none());
    }
}

#[tokio::test]
async fn guarantees_are_unknown_until_the_service_has_reached_the_engine() {
    let (directory, redis) = (leasehold_testkit::scratch().unwrap(), Redis::start().unwrap());
    redis.kill().unwrap();
    let text = format!("engines.r.url = '{}'\n[[routes]]\npattern = '**'\nengine = 'r'\n", redis.url());
    let service = Service::on(&file(directory.path(), "service.toml", &text), |_| {}).await;
    let require = async || connect(service.address).await.require([Guarantee::Push]);
    assert_says(&require().await.unwrap_err(), ErrorKind::Unavailable, "guarantees are unknown");

    redis.restart().unwrap();
    eventually(async || require().await.ok()).await;
    let route = &service.http.get("/v1/info").await.expect(200)["routes"][0];
    assert!(route["connected"] == true && route["engine"]["engine"] == "redis", "{route}");
}
