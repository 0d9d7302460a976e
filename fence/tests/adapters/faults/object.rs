//! The S3 client against a store that mishandles conditional requests.

use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use leasehold_fence::Sequencer;
use leasehold_fence::object::{Local, enter};
use leasehold_testkit::mock::{HttpMock, Request, Response, header, response, response_with};
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};

use crate::faults::{assert_fails, finishes, holder};

/// A store with one object.
#[derive(Default)]
struct Mock {
    object: Option<String>,
    version: u64,
    puts: usize,
    ignored_header: &'static str,
    get_status: Option<u16>,
    put_status: Option<u16>,
    /// Every read returns a new ETag.
    unstable: bool,
}

type Shared = Arc<Mutex<Mock>>;

impl Mock {
    fn etag(&self) -> String {
        format!("\"{}\"", self.version)
    }

    fn get(&mut self) -> Response {
        let etag = self.etag();
        self.version += u64::from(self.unstable);
        match (self.get_status, &self.object) {
            (None, Some(object)) => response_with(
                200,
                &[("etag", &etag), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")],
                object,
            ),
            (status, _) => response(status.unwrap_or(404), ""),
        }
    }

    fn put(&mut self, mut request: Request) -> Response {
        self.puts += 1;
        if let Some(status) = self.put_status {
            return response(status, "the store's reason");
        }
        request.headers_mut().remove(self.ignored_header);
        if header(&request, "if-match").is_some_and(|etag| etag != self.etag())
            || header(&request, "if-none-match").is_some() && self.object.is_some()
        {
            return response(412, "");
        }
        self.object = Some(request.into_body());
        self.version += 1;
        response_with(200, &[("etag", &self.etag())], "")
    }

    fn serve(self) -> (Arc<dyn ObjectStore>, Shared) {
        let mock = Arc::new(Mutex::new(self));
        let shared = Arc::clone(&mock);
        let server =
            HttpMock::start(move |request| match (request.method().as_str(), request.uri().path()) {
                ("GET" | "HEAD", "/bucket/x") => shared.lock().unwrap().get(),
                ("PUT", "/bucket/x") => shared.lock().unwrap().put(request),
                _ => response(404, ""),
            });
        drop(leasehold_core::tls::provider().install_default());
        let store = AmazonS3Builder::new()
            .with_endpoint(format!("http://{}", server.addr()))
            .with_allow_http(true)
            .with_bucket_name("bucket")
            .with_region("us-east-1")
            .with_access_key_id("any")
            .with_secret_access_key("any")
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        (Arc::new(store.build().unwrap()), mock)
    }
}

#[tokio::test]
async fn a_lasting_conflict_is_an_error() {
    let object = Some(String::from("data"));
    let rejecting = |status| Mock { put_status: Some(status), ..Mock::default() };
    let cases = [
        (rejecting(409), "the store's reason"),
        (Mock { object: object.clone(), ..rejecting(412) }, "the store's reason"),
        (Mock { object: object.clone(), unstable: true, ..Mock::default() }, "412"),
        // Some stores answer 404 for an object that the caller may not read.
        (Mock { object, get_status: Some(404), ..Mock::default() }, "412"),
    ];
    finishes(join_all(cases.map(async |(mock, reason)| {
        assert_fails(enter(holder("x", 1), mock.serve().0, "x").await, reason);
    })))
    .await;
}

#[tokio::test]
async fn a_store_that_ignores_a_condition_is_refused() {
    for header in ["If-Match", "If-None-Match"] {
        let (store, mock) =
            Mock { object: Some("data".into()), ignored_header: header, ..Mock::default() }.serve();
        for token in [1, 2] {
            assert_fails(enter(holder("x", token), Arc::clone(&store), "x").await, header);
        }
        assert_eq!(mock.lock().unwrap().object.as_ref().unwrap(), "leasehold-fence 2 0\ndata");
    }
}

#[tokio::test]
async fn a_store_is_probed_only_once() {
    let (store, mock) = Mock::default().serve();
    enter(holder("x", 1), Arc::clone(&store), "x").await.unwrap();
    mock.lock().unwrap().puts = 0;
    enter(holder("x", 2), store, "x").await.unwrap().write("data").await.unwrap();
    assert_eq!(mock.lock().unwrap().puts, 2);
}

#[tokio::test]
async fn an_unreadable_object_is_not_reported_as_absent() {
    let (store, mock) = Mock::default().serve();
    let mut entered = enter(holder("x", 1), store, "x").await.unwrap();
    entered.write("data").await.unwrap();
    for (status, words) in [(403, "403"), (404, "mark is missing")] {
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
