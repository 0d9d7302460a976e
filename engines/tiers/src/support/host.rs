//! What the routing engine needs from its caller: a way to open engines by URL, a clock, and a way to spawn background tasks.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Shared;
use leasehold_core::credentials::Credentials;
use leasehold_core::kit::Work;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Engine, EngineInfo, Env, Error, ErrorKind, Result};
use tokio::sync::oneshot;

/// How long the operation of a [`SingleFlight`] may take. After that it fails, and the next caller starts a new one.
const FLIGHT_TIMEOUT: Duration = Duration::from_secs(30);

/// Opens engines by URL, so that this crate needs to know none of them.
pub trait Connector: Send + Sync + 'static {
    /// The features and guarantees that this URL's engine has by default. It does no I/O.
    ///
    /// # Errors
    /// If the URL is invalid, or names no engine that a route can use.
    fn describe(&self, url: &str) -> Result<EngineInfo>;

    /// Connects to this URL's engine.
    fn open(&self, url: &str) -> Work<Result<Arc<dyn Engine>>>;

    /// Like [`open`](Self::open), for an engine whose login may change. The default ignores `credentials`, so a connector that wraps
    /// another should forward this method.
    fn open_with(&self, url: &str, _credentials: Credentials) -> Work<Result<Arc<dyn Engine>>> {
        self.open(url)
    }

    /// Runs background work. The default spawns it on the current tokio runtime.
    fn spawn(&self, work: Work<()>) {
        tokio::spawn(work);
    }
}

#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) env: Env,
}

/// Runs at most one operation at a time, and shares its result between concurrent callers. The operation runs in a background
/// task, so that a slow connection attempt still completes after callers with short timeouts have given up.
#[derive(Default)]
pub(crate) struct SingleFlight(Mutex<Option<Shared<oneshot::Receiver<Result<()>>>>>);

impl SingleFlight {
    /// If an operation is in flight, waits for its result. Otherwise starts `step`, and waits for that.
    pub(crate) async fn run(
        &self,
        host: &Host,
        step: impl Future<Output = Result<()>> + Send + 'static,
    ) -> Result<()> {
        let result = {
            let mut current = self.0.lock().unpoisoned();
            current.take_if(|result| result.clone().now_or_never().is_some());
            current.get_or_insert_with(|| start(host, Box::pin(step))).clone()
        };
        result.await.unwrap_or_else(|_| {
            Err(Error::new(ErrorKind::Closed, "connect", "the runtime that was connecting has ended"))
        })
    }
}

fn start(host: &Host, step: Work<Result<()>>) -> Shared<oneshot::Receiver<Result<()>>> {
    let (clock, (report, result)) = (Arc::clone(&host.env.clock), oneshot::channel());
    host.connector.spawn(Box::pin(async move {
        let timed_out = || Error::new(ErrorKind::Unavailable, "connect", "the engine did not answer in time");
        let result = clock.in_time(clock.now() + FLIGHT_TIMEOUT, step).await;
        drop(report.send(result.unwrap_or_else(|| Err(timed_out()))));
    }));
    result.shared()
}

/// An event that happens once.
pub(crate) struct Signal {
    sender: Mutex<Option<oneshot::Sender<()>>>,
    receiver: Shared<oneshot::Receiver<()>>,
}

impl Default for Signal {
    fn default() -> Self {
        let (sender, receiver) = oneshot::channel();
        Self { sender: Mutex::new(Some(sender)), receiver: receiver.shared() }
    }
}

impl Signal {
    pub(crate) fn set(&self) {
        let sender = self.sender.lock().unpoisoned().take();
        drop(sender);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.sender.lock().unpoisoned().is_none()
    }

    /// Resolves when the signal is set or dropped.
    pub(crate) fn wait(&self) -> impl Future<Output = ()> + Send + use<> {
        self.receiver.clone().map(drop)
    }
}
