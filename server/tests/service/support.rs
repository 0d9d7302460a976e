//! A service on a free port, and an HTTP client for it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::{HeaderMap, Request};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::TokioExecutor;
use leasehold::{Engine, Env};
use leasehold_server::{Config, Server};
use leasehold_testkit::TempDir;
use serde_json::Value;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// How long a test waits for an event that must happen.
const EVENT_TIMEOUT: Duration = Duration::from_secs(60);

/// One replica. It stops when it is dropped.
pub(crate) struct Service {
    pub(crate) address: SocketAddr,
    pub(crate) http: Http,
    stop: oneshot::Sender<()>,
    running: JoinHandle<()>,
    _directory: Option<TempDir>,
}

impl Service {
    /// A service on a new SQLite file.
    pub(crate) async fn start() -> Self {
        Self::with(|_| {}).await
    }

    pub(crate) async fn with(configure: impl FnOnce(&mut Config)) -> Self {
        let directory = leasehold_testkit::scratch().unwrap();
        let service = Self::on(&format!("sqlite:{}/service.db", directory.path().display()), configure).await;
        Self { _directory: Some(directory), ..service }
    }

    pub(crate) async fn on(url: &str, configure: impl FnOnce(&mut Config)) -> Self {
        Self::over(leasehold_server::open(url).await.unwrap(), configure).await
    }

    pub(crate) async fn over(engine: Arc<dyn Engine>, configure: impl FnOnce(&mut Config)) -> Self {
        let mut config = Config::default();
        config.listen.set_port(0);
        configure(&mut config);
        let ttl_ms = engine.info().ttl_max.as_millis().min(600_000);
        let server = Server::bind(engine, config).await.unwrap();
        let (address, (stop, stopped)) = (server.address(), oneshot::channel());
        let running = tokio::spawn(server.run(async { drop(stopped.await) }));
        let client = Client::builder(TokioExecutor::new()).build_http();
        Self {
            address,
            http: Http { address, client, bearer: None, ttl_ms },
            stop,
            running,
            _directory: None,
        }
    }

    /// Stops the service gracefully.
    pub(crate) async fn stop(self) {
        drop(self.stop);
        within(self.running).await.unwrap();
    }
}

#[derive(Clone)]
pub(crate) struct Http {
    address: SocketAddr,
    client: Client<HttpConnector, Full<Bytes>>,
    pub(crate) bearer: Option<String>,
    /// A TTL that outlasts the test, as far as the engine allows.
    pub(crate) ttl_ms: u128,
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
    /// Null unless the body is JSON.
    pub(crate) json: Value,
}

impl Answer {
    /// The JSON body, after checking the status.
    #[track_caller]
    pub(crate) fn expect(self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}", self.text);
        self.json
    }
}

impl Http {
    /// The same client, for another address.
    pub(crate) fn via(&self, address: SocketAddr) -> Self {
        Self { address, ..self.clone() }
    }

    pub(crate) async fn get(&self, path: &str) -> Answer {
        self.send("GET", path, &[], String::new()).await
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Answer {
        self.send("POST", path, &[("content-type", "application/json")], body.to_string()).await
    }

    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: String,
    ) -> Answer {
        self.try_send(method, path, headers, body).await.unwrap()
    }

    pub(crate) async fn try_send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: String,
    ) -> Result<Answer, Error> {
        let mut request = Request::builder().method(method).uri(format!("http://{}{path}", self.address));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if let Some(token) = &self.bearer {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let (head, body) =
            within(self.client.request(request.body(body.into()).unwrap())).await?.into_parts();
        let text = String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap();
        let json = serde_json::from_str(&text).unwrap_or_default();
        Ok(Answer { status: head.status.as_u16(), headers: head.headers, text, json })
    }
}

pub(crate) fn new_key() -> String {
    format!("{:032x}", Env::system().rng.next())
}

/// Awaits an event, and panics if it does not happen within [`EVENT_TIMEOUT`].
pub(crate) async fn within<T>(event: impl Future<Output = T>) -> T {
    let clock = Env::system().clock;
    clock.in_time(clock.now() + EVENT_TIMEOUT, event).await.expect("the event did not happen in time")
}

/// Polls until `check` returns a value.
pub(crate) async fn eventually<T>(mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let clock = Env::system().clock;
    within(async {
        loop {
            if let Some(value) = check().await {
                return value;
            }
            clock.sleep_until(clock.now() + Duration::from_millis(20)).await;
        }
    })
    .await
}
