//! The tower layer.

use axum::Router;
use axum::body::Body;
use axum::routing::put;
use futures_util::{FutureExt, poll};
use http::{Request, StatusCode};
use leasehold_fence::tower::{FenceLayer, HEADER};
use leasehold_fence::{Error, Memory, Sequencer};
use tower::ServiceExt;

use super::{each_access_stops_the_previous, take_refusals};
use crate::faults::finishes;
use crate::faults::tower::stalled;

async fn send(layer: &FenceLayer, who: &str, body: Body) -> StatusCode {
    let service = Router::new().route("/", put(async |body: String| body)).layer(layer.clone());
    service.oneshot(Request::put("/").header(HEADER, who).body(body).unwrap()).await.unwrap().status()
}

#[tokio::test]
async fn a_stale_node_gets_a_conflict() {
    let layer = FenceLayer::new(Memory::new()).hierarchy("tower").lock("tower/eu/berlin");
    each_access_stops_the_previous("tower", async |who: &Sequencer| {
        match send(&layer, &who.to_string(), Body::empty()).await {
            StatusCode::OK => Ok(()),
            StatusCode::CONFLICT => Err(Error::Gone(who.token())),
            other => Err(Error::Storage(other)),
        }
    })
    .await;
}

#[tokio::test]
async fn only_the_required_node_and_its_ancestors_are_admitted() {
    let plain = FenceLayer::new(Memory::new()).lock("w/east");
    assert_eq!(send(&plain, "exclusive:1:w", Body::empty()).await, StatusCode::BAD_REQUEST);
    let layer = plain.hierarchy("w");
    for who in ["exclusive:1:w/east", "exclusive:1/1:w/e", "exclusive:1/1:w/west", "exclusive:1/1/1:w/east/a"]
    {
        assert_eq!(send(&layer, who, Body::empty()).await, StatusCode::BAD_REQUEST, "{who}");
    }
}

#[tokio::test]
async fn a_parent_interrupts_the_stalled_upload_of_a_child() {
    let layer = FenceLayer::new(Memory::new());
    take_refusals("upload/eu");
    let mut child = send(&layer, "exclusive:1/9:upload/eu", stalled()).boxed_local();
    assert!(poll!(&mut child).is_pending());
    let parent = send(&layer, "exclusive:2:upload", Body::empty());
    assert_eq!(finishes(async { tokio::join!(parent, child) }).await, (StatusCode::OK, StatusCode::CONFLICT));
    assert_eq!(take_refusals("upload/eu"), 1);
}
