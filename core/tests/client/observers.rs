//! What observers receive beside the events of claims: engines, waits, requests and reasons.

use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::observe::{EngineRequest, Event, Observer, Wait};
use leasehold_core::route::{Lane, Route, Router, Tier};
use leasehold_core::{
    Claim, Client, Engine, Env, Error, ErrorKind, Guarantee, Memory, Name, Reply, Result, Standing,
};

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Routes names that start with `eu` to the lane `eu`, and others to `us`. Each lane has a window of one claim. The first claim on
/// `eu/lapses` is gone at once, and `denied` is refused.
#[derive(Debug)]
struct TwoLanes {
    memory: Memory,
    lapse: std::sync::Once,
}

impl Wrapper for TwoLanes {
    fn inner(&self) -> &dyn Engine {
        &self.memory
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        let mut answer = None;
        match claims[0].name.as_str() {
            "denied" => answer = Some(Err(Error::new(ErrorKind::Denied, "join", "no access"))),
            "eu/lapses" => self.lapse.call_once(|| answer = Some(Ok(Standing::Gone))),
            _ => {}
        }
        answer.map_or_else(|| self.memory.join(claims), |answer| Reply::ready([answer].into()))
    }

    fn router(&self) -> Option<&dyn Router> {
        Some(self)
    }
}

impl Router for TwoLanes {
    fn route(&self, name: &Name) -> Result<Arc<Route>> {
        let lane = usize::from(!name.as_str().starts_with("eu"));
        Ok(Arc::new(Route::new("**".into(), lane, self.inner().info().clone())))
    }

    fn connect(&self, name: &Name) -> Boxed<Result<Arc<Route>>> {
        Box::pin(std::future::ready(self.route(name)))
    }

    fn require(&self, _: &[Guarantee]) -> Result<()> {
        Ok(())
    }

    fn close(&self) -> Boxed<()> {
        Box::pin(async {})
    }

    fn lanes(&self) -> Vec<Lane> {
        let mut info = self.inner().info().clone();
        info.window = 1;
        ["eu", "us"].map(|name| Lane { name: name.into(), info: info.clone() }).into()
    }

    fn tiers(&self) -> Vec<Tier> {
        Vec::new()
    }

    fn lifelines(&self) -> Vec<BorrowedFd<'_>> {
        Vec::new()
    }
}

#[derive(Clone, Debug, Default)]
struct Log {
    engine: String,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Log {
    fn push(&self, line: &str) {
        self.lines.lock().unwrap().push(format!("{}: {line}", self.engine));
    }

    fn count(&self, part: &str) -> usize {
        self.lines.lock().unwrap().iter().filter(|line| line.contains(part)).count()
    }
}

impl Observer for Log {
    fn observe(&self, event: &Event<'_>) {
        self.push(&format!("{} {:?}", event.name, event.what));
    }

    fn for_engine(&self, engine: &str) -> Option<Arc<dyn Observer>> {
        self.push(&format!("for {engine}"));
        Some(Arc::new(Self { engine: engine.into(), ..self.clone() }))
    }

    fn wait_queued(&self, name: &Name, _: u64) {
        self.push(&format!("{name} queued"));
    }

    fn wait_ended(&self, wait: &Wait<'_>) {
        self.push(&format!("{} ended {} {}", wait.name, wait.outcome.as_str(), wait.queued));
    }

    fn request_ended(&self, request: &EngineRequest) {
        self.push(&format!("{} {:?}", request.verb, request.error));
    }
}

fn observed() -> (Client, Log) {
    let engine = TwoLanes { memory: Memory::new(Env::system()), lapse: std::sync::Once::new() };
    let log = Log::default();
    (Client::builder(engine).add_observer(log.clone()).spawn().unwrap(), log)
}

#[tokio::test]
async fn each_lane_reports_under_its_own_name() {
    let (client, log) = observed();
    drop(client.mutex("eu/1").unwrap().lock().await.unwrap());
    client.mutex("denied").unwrap().lock().await.unwrap_err();
    for line in [
        "for eu",
        "for us",
        "eu: join None",
        "eu: eu/1 ended acquired false",
        "eu: leave None",
        "us: join Some(Denied)",
        "us: denied ended failed false",
    ] {
        assert_eq!(log.count(line), 1, "{line} in {log:?}");
    }
    assert_eq!(log.count("for "), 2);
}

#[tokio::test]
async fn a_caller_in_the_backlog_is_one_wait() {
    let (client, log) = observed();
    let lock = client.mutex("eu/1").unwrap();
    let guard = lock.lock().await.unwrap();
    let mut callers = Box::pin(join_all((0..20).map(|_| async { drop(lock.lock().await.unwrap()) })));
    assert!(callers.as_mut().now_or_never().is_none());
    assert!(lock.lock().now_or_never().is_none());
    drop(guard);
    callers.await;
    let counts =
        ["queued", "ended acquired true", "ended withdrawn true", "ended"].map(|part| log.count(part));
    assert_eq!(counts, [21, 20, 1, 22], "{log:?}");
}

#[tokio::test]
async fn a_caller_that_joins_again_is_one_wait() {
    let (client, log) = observed();
    drop(client.mutex("eu/lapses").unwrap().lock().await.unwrap());
    assert_eq!([log.count("join None"), log.count("ended")], [2, 1], "{log:?}");
}

#[tokio::test]
async fn companions_are_not_reported() {
    let (client, log) = observed();
    let companion = Name::new("eu/1").unwrap().companion("test").unwrap();
    drop(client.mutex(companion.as_str()).unwrap().lock().await.unwrap());
    assert_eq!([log.count("eu/1"), log.count("join None")], [0, 1], "{log:?}");
}

#[tokio::test]
async fn observer_replaces_and_add_observer_adds() {
    let logs = [(); 4].map(|()| Log::default());
    let client = Client::builder(Memory::new(Env::system()))
        .observer(Arc::new(logs[0].clone()))
        .add_observer(logs[1].clone())
        .observer(Arc::new(logs[2].clone()))
        .add_observer(logs[3].clone())
        .spawn()
        .unwrap();
    client.mutex("m").unwrap().at_most(Duration::from_millis(10)).lock().await.unwrap().lost().await;
    // The default of `observe_loss` passes the event on.
    assert_eq!(logs.map(|log| log.count("memory: m Lost")), [0, 1, 1, 1]);
}
