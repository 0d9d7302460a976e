//! Clients whose routes disagree, through stalls and under other engine names, on simulated time.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::ListingHandle;
use leasehold_core::engine::{Left, Reach, Swap};
use leasehold_core::kit::Work;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{
    Claim, Client, Engine, EngineInfo, Env, ErrorKind, Guard, IfFree, Leave, Memory, Page, Pattern, Query,
    Refresh, Reply, Result, Standing,
};
use leasehold_sim::clock::{Course, SimClock};
use leasehold_sim::dice::{Dice, SimRng};
use leasehold_sim::executor::{Executor, NodeId, Step, True};
use leasehold_tiers::{Config, Connector, EngineUrl, Placement, RouteConfig};

const SECOND: Duration = Duration::from_secs(1);

/// A memory engine that passes for a server, and can stall.
#[derive(Clone, Debug)]
struct Server {
    memory: Memory,
    info: EngineInfo,
    executor: Executor,
    stalled_until: Arc<Mutex<True>>,
}

impl Server {
    fn ask<F: Future<Output: Send> + Send>(
        &self,
        request: impl FnOnce(Memory) -> F + Send + 'static,
    ) -> Work<F::Output> {
        let (server, until) = (self.clone(), *self.stalled_until.lock().unwrap());
        Box::pin(async move {
            server.executor.sleep_until(until).await;
            request(server.memory).await
        })
    }
}

impl Wrapper for Server {
    fn inner(&self) -> &dyn Engine {
        &self.memory
    }

    fn info(&self) -> &EngineInfo {
        &self.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        let claims = claims.to_vec();
        Reply::later(self.ask(move |memory| memory.join(&claims)))
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        let claims = claims.to_vec();
        Reply::later(self.ask(move |memory| memory.try_claim(&claims)))
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        let claims = claims.to_vec();
        Reply::later(self.ask(move |memory| memory.refresh(&claims)))
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        let claims = claims.to_vec();
        Reply::later(self.ask(move |memory| memory.leave(&claims)))
    }

    fn inspect(&self, query: Query, _: Option<&ListingHandle>) -> Work<Result<Page>> {
        self.ask(|memory| memory.inspect(query, None))
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        self.ask(|memory| memory.setting(change))
    }
}

/// One client's connector. A URL starts with the number of its server.
struct Process(Vec<Server>, NodeId);

impl Connector for Process {
    fn describe(&self, _url: &str) -> Result<EngineInfo> {
        Ok(self.0[0].info.clone())
    }

    fn open(&self, url: &str) -> Work<Result<Arc<dyn Engine>>> {
        let server = self.0[url[..1].parse::<usize>().unwrap()].clone();
        Box::pin(async { Ok(Arc::new(server) as _) })
    }

    fn spawn(&self, work: Work<()>) {
        self.0[0].executor.spawn(self.1, work);
    }
}

struct Site {
    executor: Executor,
    env: Env,
    servers: Vec<Server>,
}

impl Site {
    fn new() -> Self {
        let executor = Executor::new(4, Dice::new(1, 2));
        let clock = SimClock::new(executor.clone(), Course::new(Duration::ZERO, 0, 1 << 50));
        let env = Env { clock: Arc::new(clock), rng: Arc::new(SimRng::new(Dice::new(1, 3))) };
        let server = |_| {
            let memory = Memory::new(env.clone());
            let mut info = memory.info().clone();
            info.reach = Reach::Network;
            Server { memory, info, executor: executor.clone(), stalled_until: Arc::default() }
        };
        Self { servers: (0..3).map(server).collect(), executor, env }
    }

    /// A client that routes `carts/**` to the engine `carts`, which has this URL, and the rest to server 0.
    fn client(&self, node: NodeId, carts: &str, url: &str) -> Client {
        let mut config = Config::default();
        for (pattern, name, url) in [("carts/**", carts, url), ("**", "global", "0")] {
            config.engines.insert(name.into(), EngineUrl(url.into()));
            config
                .routes
                .push(RouteConfig::new(Pattern::new(pattern).unwrap(), Placement::Global(vec![name.into()])));
        }
        let engine =
            leasehold_tiers::open(config, Arc::new(Process(self.servers.clone(), node)), self.env.clone());
        let (client, driver) = Client::builder_dyn(engine.unwrap()).env(self.env.clone()).build().unwrap();
        self.executor.spawn(node, driver.run());
        client
    }

    fn run_for(&self, span: Duration) {
        let end = self.executor.now() + span.as_nanos() as u64;
        self.executor.at(end, || ());
        while self.executor.step(end) != Step::Idle {}
    }

    fn stall(&self, server: usize, span: Duration) {
        *self.servers[server].stalled_until.lock().unwrap() = self.executor.now() + span.as_nanos() as u64;
    }

    /// Locks with a TTL of two minutes and a short timeout.
    fn lock(&self, client: &Client, name: &str) -> Result<Guard, ErrorKind> {
        let (mutex, (sender, result)) =
            (client.mutex(name).unwrap().ttl(120 * SECOND), std::sync::mpsc::channel());
        self.executor
            .spawn(3, async move { sender.send(mutex.lock_within(SECOND / 4).await.if_free()).unwrap() });
        self.run_for(2 * SECOND);
        result.try_recv().unwrap().map(Option::unwrap).map_err(|error| error.kind())
    }

    fn refusal(&self, client: &Client, name: &str) -> Option<ErrorKind> {
        self.lock(client, name).err()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.executor.clear();
    }
}

const REFUSED: Option<ErrorKind> = Some(ErrorKind::Refused);

#[test]
fn engines_are_compared_by_identity_and_not_by_name() {
    for (carts, url, refusal) in
        [("a", "2", REFUSED), ("b", "2", REFUSED), ("b", "1", None), ("a", "1", None)]
    {
        let site = Site::new();
        let first = site.client(0, "a", "1");
        let _held = site.lock(&first, "carts/1").unwrap();
        let second = site.client(1, carts, url);
        assert_eq!(site.refusal(&second, "carts/2"), refusal, "{carts} at {url}");
        site.run_for(30 * SECOND);
        assert_eq!(site.refusal(&second, "other"), None);
        assert_eq!(site.refusal(&first, "carts/3"), None);
        assert_eq!(site.refusal(&site.client(2, "a", "1"), "carts/3"), None, "{carts} at {url}");
    }
}

#[test]
fn one_engine_under_two_names_is_no_disagreement() {
    let site = Site::new();
    let clients = [
        site.client(0, "alias", "0 again"),
        site.client(1, "alias", "0 again"),
        site.client(2, "global", "0"),
    ];
    for client in &clients {
        assert_eq!([site.refusal(client, "carts/1"), site.refusal(client, "other")], [None; 2]);
    }
}

#[test]
fn a_paused_holder_is_still_detected() {
    let site = Site::new();
    let held = site.lock(&site.client(0, "a", "1"), "carts/1").unwrap();
    site.executor.pause(0);
    site.run_for(100 * SECOND);
    assert_eq!(site.refusal(&site.client(1, "b", "2"), "carts/1"), REFUSED);
    assert!(held.is_valid());
}

#[test]
fn the_earlier_client_goes_on_after_an_outage_of_the_common_engine() {
    for (stall, meets_before) in [(17, true), (400, true), (400, false)] {
        let site = Site::new();
        let (first, second) = (site.client(0, "a", "1"), site.client(1, "b", "2"));
        let _held = site.lock(&first, "carts/1").unwrap();
        if meets_before {
            assert_eq!(site.refusal(&second, "carts/2"), REFUSED);
        }
        site.stall(0, stall * SECOND);
        // Without a reachable engine in common, only a client that has met the other knows of it.
        assert_eq!(site.refusal(&second, "carts/2"), REFUSED.filter(|_| meets_before));
        site.run_for((stall + if meets_before { 0 } else { 11 }) * SECOND);
        for _ in 0..10 {
            assert_eq!(site.refusal(&second, "carts/2"), REFUSED, "after {stall} s");
            assert_eq!(site.refusal(&first, "carts/2"), None, "after {stall} s");
        }
    }
}

#[test]
fn a_frozen_tier_does_not_fail_a_short_wait_on_another() {
    let site = Site::new();
    site.stall(1, 1000 * SECOND);
    assert_eq!(site.refusal(&site.client(0, "a", "1"), "other"), None);
}
