//! Slow clients, the limit on connections, and stopping.

use std::time::Duration;

use futures_util::future::select_all;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::raw::{INFO, connect, expect, expect_close, head, post};
use super::{TokensFile, logged};
use crate::support::{Service, new_key, within};

/// Sends `admitted + 1` long polls for the held lock `a`, checks that one is rejected, and returns the others.
async fn fill_with_polls(service: &Service, headers: &str, admitted: usize) -> Vec<TcpStream> {
    let request = || post("/v1/acquire", headers, &json!({"name": "a", "key": new_key(), "wait_ms": 25_000}));
    let mut polls: Vec<_> = (0..=admitted).map(|_| connect(service, &request())).collect();
    let answers = polls.iter().map(|poll| Box::pin(async { poll.peek(&mut [0]).await }));
    let refused = within(select_all(answers)).await.1;
    expect(&mut polls.remove(refused), 429).await;
    polls
}

#[tokio::test]
async fn slow_clients_time_out_but_idle_connections_stay_open() {
    let service = Service::with(|config| config.limits.read_timeout = Duration::from_millis(100)).await;
    let (mut idle, mut slow_second_head) = (connect(&service, INFO), connect(&service, INFO));
    expect(&mut idle, 200).await;
    expect(&mut slow_second_head, 200).await;
    slow_second_head.write_all(b"GET /v1").await.unwrap();
    let (mut silent, mut slow_head) = (connect(&service, ""), connect(&service, "GET /v1"));
    let mut slow_body = connect(&service, &(head("/v1/acquire", "", 100) + "{"));

    expect(&mut slow_body, 408).await;
    for slow in [&mut silent, &mut slow_head, &mut slow_second_head] {
        expect_close(slow).await;
    }
    idle.write_all(INFO.as_bytes()).await.unwrap();
    expect(&mut idle, 200).await;
}

#[tokio::test]
async fn oversized_request_gets_a_readable_error_response() {
    let service = Service::with(|config| config.limits.read_timeout = Duration::from_secs(3600)).await;
    let large_head = head("/v1/acquire", &format!("cookie: {}\r\n", "x".repeat(40_000)), 0);
    let large_body = head("/v1/acquire", "", 16 << 20) + &" ".repeat(16 << 20);
    for (request, status) in [(large_head, 431), (large_body, 413)] {
        let mut stream = connect(&service, "");
        within(stream.write_all(request.as_bytes())).await.unwrap();
        expect(&mut stream, status).await;
    }
}

#[tokio::test]
async fn a_renewal_gets_through_when_all_connections_are_taken() {
    let file = TokensFile::new();
    let secret = file.locker("shop");
    let service = file
        .serve(|config| {
            config.limits.connections = 4;
            config.limits.read_timeout = Duration::from_secs(3600);
        })
        .await;
    let held = service.client_with(&secret).hold("a").await;
    let bearer = format!("authorization: Bearer {secret}\r\n");
    let renewal = json!({"name": "a", "key": held["key"], "home": held["home"], "token": held["token"], "ttl_ms": 600_000});
    let polls = fill_with_polls(&service, &bearer, 3).await;

    let slow_body = head("/v1/renew", &bearer, 100);
    for (bytes, status) in [("", None), ("GET /v1", None), (&slow_body, None), (INFO, Some(401))] {
        let mut last = connect(&service, bytes);
        if let Some(status) = status {
            expect(&mut last, status).await;
        }
        expect(&mut connect(&service, &post("/v1/renew", &bearer, &renewal)), 200).await;
    }
    assert!(logged("4 connections are open") > 0);

    // The long polls were the oldest connections, but none of them was evicted.
    service.stop().await;
    for mut poll in polls {
        expect(&mut poll, 202).await;
    }
}

#[tokio::test]
async fn a_hang_up_ends_the_request() {
    let service = Service::with(|config| config.limits.polls = 1).await;
    service.http.hold("a").await;
    let mut poll = fill_with_polls(&service, "", 1).await.remove(0);
    poll.shutdown().await.unwrap();
    expect_close(&mut poll).await;
    service.http.hold("b").await;
}

#[tokio::test]
async fn stopping_closes_idle_connections_and_finishes_open_requests() {
    let service = Service::with(|config| config.limits.read_timeout = Duration::from_secs(3600)).await;
    let body = json!({"name": "a"}).to_string();
    let (mut silent, mut idle) = (connect(&service, ""), connect(&service, INFO));
    let mut open = connect(&service, &head("/v1/release", "expect: 100-continue\r\n", body.len()));
    expect(&mut idle, 200).await;
    expect(&mut open, 100).await;

    tokio::join!(service.stop(), async {
        expect_close(&mut silent).await;
        expect_close(&mut idle).await;
        open.write_all(body.as_bytes()).await.unwrap();
        assert!(expect(&mut open, 400).await.contains("missing field `key`"));
    });
}
