//! Request bodies that stall, and clients that hang up.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::routing::put;
use axum::{RequestExt, Router};
use futures_util::{FutureExt, StreamExt, poll, stream};
use http::{Request, Response, StatusCode};
use leasehold_fence::Memory;
use leasehold_fence::tower::{FenceLayer, HEADER};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, oneshot};
use tower::{Layer, ServiceExt, service_fn};

use crate::faults::finishes;

fn request<B>(token: u64, body: B) -> Request<B> {
    Request::put("/").header(HEADER, format!("exclusive:{token}:x")).body(body).unwrap()
}

pub(crate) fn stalled() -> Body {
    Body::from_stream(stream::iter([Ok::<_, Infallible>("part")]).chain(stream::pending()))
}

fn echo() -> Router {
    Router::new().route("/", put(async |body: String| body)).layer(FenceLayer::new(Memory::new()))
}

#[tokio::test]
async fn a_stalled_upload_does_not_block_the_next_holder() {
    let service = echo();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut old = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    tokio::spawn(axum::serve(listener, service.clone()).into_future());
    let head = "PUT / HTTP/1.1\r\nhost: x\r\nfencing-token: exclusive:33:x\r\ncontent-length: 9\r\n\
                expect: 100-continue\r\n\r\n";
    old.write_all(head.as_bytes()).await.unwrap();
    // The server sends this when the handler starts to read the body.
    let mut reply = [0; 25];
    old.read_exact(&mut reply).await.unwrap();
    assert_eq!(&reply, b"HTTP/1.1 100 Continue\r\n\r\n");

    let new = finishes(service.oneshot(request(34, Body::empty()))).await.unwrap();
    assert_eq!(new.status(), StatusCode::OK);
    finishes(old.read_exact(&mut reply[..12])).await.unwrap();
    assert_eq!(&reply[..12], b"HTTP/1.1 409");
}

#[tokio::test]
async fn a_stalled_grpc_message_does_not_block_the_next_holder() {
    let service = FenceLayer::new(Memory::new()).grpc().layer(service_fn(async |request: Request<_>| {
        drop(to_bytes(Body::new::<tonic::body::Body>(request.into_body()), 100).await);
        Ok::<_, Infallible>(Response::new(tonic::body::Body::empty()))
    }));
    let mut old = service.clone().oneshot(request(33, tonic::body::Body::new(stalled()))).boxed();
    assert!(poll!(&mut old).is_pending());
    let new = service.oneshot(request(34, tonic::body::Body::empty()));
    let (new, old) = finishes(async { tokio::join!(new, old) }).await;
    assert!(!new.unwrap().headers().contains_key("grpc-status"));
    assert_eq!(old.unwrap().headers()["grpc-status"], "10");
}

#[tokio::test]
async fn an_abandoned_upload_does_not_block_its_own_retry() {
    let service = echo();
    assert!(service.clone().oneshot(request(33, stalled())).now_or_never().is_none());
    let retry = finishes(service.oneshot(request(33, Body::empty()))).await.unwrap();
    assert_eq!(retry.status(), StatusCode::OK);
}

#[tokio::test]
async fn a_slow_upload_completes_while_its_token_is_current() {
    let service = echo();
    let (send, rest) = oneshot::channel::<&str>();
    let mut slow = service.clone().oneshot(request(33, Body::from_stream(rest.into_stream()))).boxed();
    assert!(poll!(&mut slow).is_pending());
    let mut same_holder = service.oneshot(request(33, Body::empty())).boxed();
    assert!(poll!(&mut same_holder).is_pending() && poll!(&mut slow).is_pending());
    send.send("all").unwrap();
    assert_eq!(to_bytes(slow.await.unwrap().into_body(), 100).await.unwrap(), "all");
    assert_eq!(same_holder.await.unwrap().status(), StatusCode::OK);
}

#[tokio::test]
async fn the_next_holder_waits_for_an_effect_whose_client_hung_up() {
    let (effects, finish) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Notify::new()));
    let handler = {
        let (effects, finish) = (Arc::clone(&effects), Arc::clone(&finish));
        async move |body: String| {
            if body == "new" {
                return effects.lock().unwrap().push(body);
            }
            // Like a query that was sent, this goes on if the handler is dropped.
            let effect = tokio::spawn(async move {
                finish.notified().await;
                effects.lock().unwrap().push(body);
            });
            effect.await.unwrap();
        }
    };
    let service = Router::new().route("/", put(handler)).layer(FenceLayer::new(Memory::new()));
    assert!(service.clone().oneshot(request(33, Body::from("old"))).now_or_never().is_none());
    let mut new = service.oneshot(request(34, Body::from("new"))).boxed();
    assert!(poll!(&mut new).is_pending(), "the old effect is still in flight");
    finish.notify_one();
    finishes(new).await.unwrap();
    assert_eq!(*effects.lock().unwrap(), ["old", "new"]);
}

/// The layer cannot wrap a body of this type, so it cancels the handler.
#[tokio::test]
#[ignore = "long: waits for the default grace period"]
async fn a_stalled_body_of_an_unknown_type_does_not_block_the_next_holder() {
    let service = FenceLayer::new(Memory::new()).layer(service_fn(async |request: Request<bool>| {
        if request.into_body() {
            std::future::pending::<()>().await;
        }
        Ok::<_, Infallible>(Response::new(String::new()))
    }));
    let mut old = service.clone().oneshot(request(33, true)).boxed();
    assert!(poll!(&mut old).is_pending());
    let (new, old) = finishes(async { tokio::join!(service.oneshot(request(34, false)), old) }).await;
    assert_eq!((new.unwrap().status(), old.unwrap().status()), (StatusCode::OK, StatusCode::CONFLICT));
}

#[tokio::test]
async fn a_handler_that_never_returns_is_cancelled_after_the_grace_period() {
    let handler = async |body: String| {
        if body == "hang" {
            std::future::pending::<()>().await;
        }
    };
    let layer = FenceLayer::new(Memory::new()).grace(Duration::from_millis(10));
    let service = Router::new().route("/", put(handler)).layer(layer);
    assert!(service.clone().oneshot(request(33, Body::from("hang"))).now_or_never().is_none());
    let new = finishes(service.oneshot(request(34, Body::empty()))).await.unwrap();
    assert_eq!(new.status(), StatusCode::OK);
}

#[tokio::test]
async fn a_body_above_the_limit_of_an_outer_layer_is_still_answered_413() {
    let limited = Request::new(Body::from(vec![b' '; 3 << 20])).into_limited_body();
    let response = echo().oneshot(request(33, limited)).await.unwrap();
    assert_eq!(response.status(), StatusCode::PAYLOAD_TOO_LARGE);
}
