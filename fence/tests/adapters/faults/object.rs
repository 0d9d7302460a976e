//! The S3 client against a store that mishandles conditional requests.

use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderMap, StatusCode};
use leasehold_fence::Sequencer;
use leasehold_fence::object::{Local, enter};
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::net::TcpListener;

use crate::faults::{assert_fails, finishes, holder};

/// A store with one object.
#[derive(Default)]
struct Mock {
    object: Option<Bytes>,
    version: u64,
    puts: usize,
    ignored_header: &'static str,
    get_status: Option<StatusCode>,
    put_status: Option<StatusCode>,
    /// Every read returns a new ETag.
    unstable: bool,
}

type Shared = Arc<Mutex<Mock>>;

impl Mock {
    fn etag(&self) -> String {
        format!("\"{}\"", self.version)
    }

    async fn get(State(mock): State<Shared>) -> Response {
        let mut mock = mock.lock().unwrap();
        let headers = [("etag", mock.etag()), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT".to_owned())];
        mock.version += u64::from(mock.unstable);
        match (mock.get_status, &mock.object) {
            (None, Some(object)) => (headers, object.clone()).into_response(),
            (status, _) => status.unwrap_or(StatusCode::NOT_FOUND).into_response(),
        }
    }

    async fn put(State(mock): State<Shared>, mut headers: HeaderMap, body: Bytes) -> Response {
        let mut mock = mock.lock().unwrap();
        mock.puts += 1;
        if let Some(status) = mock.put_status {
            return (status, "the store's reason").into_response();
        }
        headers.remove(mock.ignored_header);
        if headers.get("if-match").is_some_and(|etag| *etag != mock.etag())
            || headers.contains_key("if-none-match") && mock.object.is_some()
        {
            return StatusCode::PRECONDITION_FAILED.into_response();
        }
        mock.object = Some(body);
        mock.version += 1;
        [("etag", mock.etag())].into_response()
    }

    async fn serve(self) -> (Arc<dyn ObjectStore>, Shared) {
        let mock = Arc::new(Mutex::new(self));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        drop(rustls::crypto::ring::default_provider().install_default());
        let store = AmazonS3Builder::new()
            .with_endpoint(format!("http://{}", listener.local_addr().unwrap()))
            .with_allow_http(true)
            .with_bucket_name("bucket")
            .with_region("us-east-1")
            .with_access_key_id("any")
            .with_secret_access_key("any")
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        let routes = Router::new().route("/bucket/x", get(Self::get).put(Self::put));
        tokio::spawn(axum::serve(listener, routes.with_state(Arc::clone(&mock))).into_future());
        (Arc::new(store.build().unwrap()), mock)
    }
}

#[tokio::test]
async fn a_lasting_conflict_is_an_error() {
    let object = Some(Bytes::from("data"));
    let rejecting = |status| Mock { put_status: Some(status), ..Mock::default() };
    let cases = [
        (rejecting(StatusCode::CONFLICT), "the store's reason"),
        (Mock { object: object.clone(), ..rejecting(StatusCode::PRECONDITION_FAILED) }, "the store's reason"),
        (Mock { object: object.clone(), unstable: true, ..Mock::default() }, "412"),
        // Some stores answer 404 for an object that the caller may not read.
        (Mock { object, get_status: Some(StatusCode::NOT_FOUND), ..Mock::default() }, "412"),
    ];
    finishes(join_all(cases.map(async |(mock, reason)| {
        assert_fails(enter(holder("x", 1), mock.serve().await.0, "x").await, reason);
    })))
    .await;
}

#[tokio::test]
async fn a_store_that_ignores_a_condition_is_refused() {
    for header in ["If-Match", "If-None-Match"] {
        let (store, mock) =
            Mock { object: Some("data".into()), ignored_header: header, ..Mock::default() }.serve().await;
        for token in [1, 2] {
            assert_fails(enter(holder("x", token), Arc::clone(&store), "x").await, header);
        }
        assert_eq!(mock.lock().unwrap().object.as_ref().unwrap(), "leasehold-fence 2 0\ndata");
    }
}

#[tokio::test]
async fn a_store_is_probed_only_once() {
    let (store, mock) = Mock::default().serve().await;
    enter(holder("x", 1), Arc::clone(&store), "x").await.unwrap();
    mock.lock().unwrap().puts = 0;
    enter(holder("x", 2), store, "x").await.unwrap().write("data").await.unwrap();
    assert_eq!(mock.lock().unwrap().puts, 2);
}

#[tokio::test]
async fn an_unreadable_object_is_not_reported_as_absent() {
    let (store, mock) = Mock::default().serve().await;
    let mut entered = enter(holder("x", 1), store, "x").await.unwrap();
    entered.write("data").await.unwrap();
    for (status, words) in [(StatusCode::FORBIDDEN, "403"), (StatusCode::NOT_FOUND, "mark is missing")] {
        mock.lock().unwrap().get_status = Some(status);
        assert_fails(entered.read().await, words);
    }
}

#[tokio::test]
async fn a_lost_mark_does_not_admit_an_earlier_holder() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let mut old = enter(holder("x", 1), Arc::clone(&store), "x").await.unwrap();
    enter(holder("x", 2), Arc::clone(&store), "x").await.unwrap();
    store.put(&Path::from("x"), "unfenced".into()).await.unwrap();
    for _ in 0..2 {
        assert_fails(old.write("late").await, "mark is missing");
    }
}

#[tokio::test]
async fn many_readers_enter_at_once() {
    let directory = leasehold_testkit::scratch().unwrap();
    let store: Arc<dyn ObjectStore> =
        Arc::new(Local::new(LocalFileSystem::new_with_prefix(directory.path()).unwrap()));
    let reader = |token| format!("shared:{token}:x").parse::<Sequencer>().unwrap();
    for entered in join_all((1..=32).map(|token| enter(reader(token), Arc::clone(&store), "x"))).await {
        assert_eq!(entered.unwrap().read().await.unwrap(), None);
    }
    assert_eq!(enter(holder("x", 31), store, "x").await.unwrap_err().stale().unwrap().seen, 32);
}
