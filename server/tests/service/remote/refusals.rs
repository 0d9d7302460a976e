//! Bearer tokens, TLS, limits, and servers that are not the service.

use std::future::ready;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::StreamExt;
use leasehold::{ClaimRef, ErrorKind, Manner, Outcome, Query};
use leasehold_core::Standing;
use leasehold_server::tokens::Grant;
use leasehold_server::{Right, Tls};
use leasehold_testkit::mock::{HttpMock, Response, response_with};
use leasehold_testkit::proxy::Proxy;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::{TTL, assert_says, claim, connect, join, lock, refresh, try_lock};
use crate::support::{Service, eventually, within};
use crate::tokens::{TokensFile, grant};

async fn refused(url: String) -> leasehold::Error {
    within(leasehold::open(&url)).await.unwrap_err()
}

/// Starts a server that answers each request with a Redis error instead of HTTP.
async fn not_http() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            stream.read_u8().await.unwrap();
            stream.write_all(b"-ERR unknown command\r\n").await.unwrap();
            stream.shutdown().await.unwrap();
            // Closing with unread bytes would reset the connection.
            tokio::spawn(async move { tokio::io::copy(&mut stream, &mut tokio::io::sink()).await });
        }
    });
    address
}

/// A response after which the client needs a new connection.
fn response(status: u16, body: &str) -> Response {
    response_with(status, &[("connection", "close")], body)
}

#[tokio::test]
async fn a_bearer_token_limits_names_rights_and_ttls() {
    let tokens = TokensFile::new();
    let secret = tokens.create(&Grant { max_ttl: Some(TTL), ..grant("shop", &["shop/"], &[Right::Lock]) });
    let service = Service::with(|config| config.tokens = Some(tokens.path.clone())).await;
    let error = refused(format!("leasehold://{}?token=hunter2", service.address)).await;
    assert_says(&error, ErrorKind::Denied, "LEASEHOLD_BEARER_TOKEN");
    assert!(!format!("{error:?}").contains("hunter2"));

    let client = connect(format!("{}?token={secret}", service.address)).await;
    assert!(!format!("{client:?} {:?}", client.engine()).contains(&secret));
    assert_eq!(client.info().ttl_max, TTL);
    assert_says(
        &try_lock(&client, "bank/1").await.unwrap_err(),
        ErrorKind::Denied,
        "must start with `shop/`",
    );
    assert_says(&client.inspect(Query::default()).await.unwrap_err(), ErrorKind::Denied, "the right `read`");
    let foreign = client.unlock(claim("shop/1").key(), Manner::Evict).await.unwrap_err();
    assert_says(&foreign, ErrorKind::Denied, "the right `admin`");

    // The client evicts its own claim when it gives up on a lock with a minimum hold.
    let guard = lock(&client, "shop/1").await;
    client.unlock(ClaimRef { name: guard.name().clone(), id: guard.id() }, Manner::Evict).await.unwrap();
    assert!(try_lock(&client, "shop/1").await.unwrap().is_some());
}

#[tokio::test]
async fn tls_is_verified_and_a_wrong_scheme_is_explained() {
    let directory = leasehold_testkit::scratch().unwrap();
    let [certificate, key] = ["cert.pem", "key.pem"].map(|name| directory.path().join(name));
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(&certificate, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let tls = Tls { certificate: certificate.clone(), key };
    let (secure, plain) = (Service::with(|config| config.tls = Some(tls)).await, Service::start().await);

    let url = format!("leaseholds://{}?ca={}", secure.address, certificate.display());
    lock(&leasehold::connect(&url).ttl(TTL).await.unwrap(), "m").await.release().await.unwrap();
    for (url, remedy) in [
        (format!("leaseholds://{}", secure.address), "`ca=FILE`"),
        (format!("leasehold://{}", secure.address), "`leaseholds://`"),
        (format!("leaseholds://{}", plain.address), "write `leasehold://`"),
        (format!("leasehold://{}/wrong", plain.address), "check the host, port and path"),
    ] {
        let error = refused(url).await;
        assert!(error.to_string().contains(remedy), "{error:?}");
    }
}

#[tokio::test]
async fn other_servers_are_told_apart_from_the_service() {
    let answering = |status, body| HttpMock::start(move |_| response(status, body)).addr();
    for (address, kind, words) in [
        (answering(200, "<html>"), ErrorKind::InvalidInput, "is not a leasehold service"),
        (answering(404, "{}"), ErrorKind::InvalidInput, "`404 Not Found`"),
        (answering(403, "<html>"), ErrorKind::Denied, "a proxy or another server refused"),
        (not_http().await, ErrorKind::InvalidInput, "its answer is not HTTP"),
    ] {
        assert_says(&refused(format!("leasehold://{address}")).await, kind, words);
    }
}

#[tokio::test]
async fn gateway_error_under_a_path_prefix_has_unknown_outcome() {
    let info = Service::start().await.http.get("/v1/info").await.text;
    let proxy = HttpMock::start(move |request| match request.uri().path() {
        "/locks/v1/info" => response(200, &info),
        "/locks/v1/batch/join" => response(504, "<html>"),
        _ => response(404, ""),
    });
    let client = connect(format!("{}/locks/", proxy.addr())).await;
    let error = join(&**client.engine(), &claim("m")).await.unwrap_err();
    assert_says(&error, ErrorKind::Unavailable, "a proxy answered `504 Gateway Timeout`");
    assert_eq!(error.outcome(), Outcome::Unknown);
}

#[tokio::test]
async fn after_connecting_any_reply_of_a_proxy_is_an_outage() {
    let info = Service::start().await.http.get("/v1/info").await.text;
    for (status, body) in [
        (200, "{}"),
        (204, ""),
        (302, ""),
        (403, "<html>"),
        (404, "{}"),
        (409, "busy"),
        (410, "gone"),
        (429, ""),
    ] {
        let info = info.clone();
        let proxy = HttpMock::start(move |request| match request.uri().path() {
            "/v1/info" => response(200, &info),
            _ => response(status, body),
        });
        let (client, claim) = (connect(proxy.addr()).await, claim("m"));
        for error in [
            join(&**client.engine(), &claim).await.unwrap_err(),
            client.unlock(claim.key(), Manner::Release).await.unwrap_err(),
            client.inspect(Query::default()).await.unwrap_err(),
        ] {
            assert_eq!(
                (error.kind(), error.outcome()),
                (ErrorKind::Unavailable, Outcome::Unknown),
                "{error}"
            );
        }
    }
}

#[tokio::test]
async fn refused_connection_reports_not_applied() {
    let service = Service::start().await;
    let proxy = Proxy::before(service.address, 0).unwrap();
    // The client's first `join` needs a new connection, which the proxy will refuse.
    let client = connect(proxy.addr()).await;
    proxy.refuse().unwrap();
    let error = join(&**client.engine(), &claim("m")).await.unwrap_err();
    assert_says(&error, ErrorKind::Unavailable, "check that `leasehold serve` is running");
    assert_eq!(error.outcome(), Outcome::NotApplied);
}

#[tokio::test]
async fn claim_limit_is_reported_as_queue_full() {
    let service = Service::with(|config| config.limits.claims = 1).await;
    let client = connect(service.address).await;
    let _guard = lock(&client, "1").await;
    assert_says(&try_lock(&client, "2").await.unwrap_err(), ErrorKind::QueueFull, "`--max-claims`");
}

#[tokio::test]
async fn a_request_is_repeated_when_its_connection_breaks() {
    let info = Service::start().await.http.get("/v1/info").await.text;
    let has_broken = AtomicBool::new(false);
    let server = HttpMock::start_async(move |request| {
        ready(match request.method().as_str() {
            "GET" => Some(response(200, &info)),
            _ if !has_broken.swap(true, Ordering::Relaxed) => None,
            _ => Some(response(200, r#"{"results": [{"state": "gone"}]}"#)),
        })
    });
    let client = connect(server.addr()).await;
    assert_eq!(join(&**client.engine(), &claim("m")).await.unwrap(), Standing::Gone);
}

#[tokio::test]
async fn a_long_poll_blocks_no_renewal_and_ends_with_its_stream() {
    let service = Service::with(|config| config.limits.polls = 1).await;
    let client = connect(service.address).await;
    let guard = lock(&client, "m").await;
    let polling = tokio::spawn(client.engine().watch(&claim("m").key()).count());
    let full = eventually(async || client.inspect(Query::default()).await.err()).await;
    assert_says(&full, ErrorKind::QueueFull, "`--max-polls`");
    assert!(matches!(refresh(&client, &guard).await.unwrap(), Standing::Held { .. }));
    polling.abort();
    eventually(async || client.inspect(Query::default()).await.ok()).await;
}
