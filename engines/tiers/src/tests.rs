//! The routing engine over memory engines. The simulator and the facade's tests cover load, faults and real servers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::kit::Work;
use leasehold_core::mark::Mark;
use leasehold_core::{
    Client, Engine, EngineInfo, Env, Error, ErrorKind, IfFree, Memory, Name, Pattern, Query, Result,
};

use crate::{Config, Connector, EngineUrl, Move, Phase, Placement, RouteConfig};

/// Memory engines by URL, which all clients of a test share.
#[derive(Default)]
pub(crate) struct Servers(Mutex<BTreeMap<String, Memory>>);

impl Servers {
    pub(crate) fn get(&self, url: &str) -> Memory {
        self.0.lock().unwrap().entry(url.into()).or_insert_with(|| Memory::new(Env::system())).clone()
    }

    pub(crate) fn client(self: &Arc<Self>, routes: impl IntoIterator<Item = RouteConfig>) -> Client {
        client(Arc::clone(self) as _, routes)
    }

    /// Starts a client, takes one lock, shuts the client down, and returns the lock's token.
    pub(crate) async fn token(
        self: &Arc<Self>,
        routes: impl IntoIterator<Item = RouteConfig>,
        name: &str,
    ) -> Result<u64> {
        let client = self.client(routes);
        let token = token(&client, name).await;
        client.shutdown(Duration::from_secs(30)).await.unwrap();
        token
    }
}

impl Connector for Servers {
    fn describe(&self, url: &str) -> Result<EngineInfo> {
        Ok(self.get(url).info().clone())
    }

    fn open(&self, url: &str) -> Work<Result<Arc<dyn Engine>>> {
        Box::pin(std::future::ready(Ok(Arc::new(self.get(url)) as _)))
    }
}

pub(crate) fn config(routes: impl IntoIterator<Item = RouteConfig>) -> Config {
    let engines = ["a", "b", "c"].map(|name| (name.to_owned(), EngineUrl(name.into()))).into();
    Config { engines, routes: routes.into_iter().collect(), ..Config::default() }
}

pub(crate) fn client(connector: Arc<dyn Connector>, routes: impl IntoIterator<Item = RouteConfig>) -> Client {
    Client::builder_dyn(crate::open(config(routes), connector, Env::system()).unwrap()).spawn().unwrap()
}

fn on(engines: &str) -> Placement {
    Placement::Global(engines.split(',').map(str::to_owned).collect())
}

pub(crate) fn route(pattern: &str, engines: &str) -> RouteConfig {
    RouteConfig::new(Pattern::new(pattern).unwrap(), on(engines))
}

pub(crate) fn moving(pattern: &str, from: &str, phase: Phase, to: &str) -> RouteConfig {
    RouteConfig { moving: Some(Move { phase, to: on(to) }), ..route(pattern, from) }
}

pub(crate) async fn token(client: &Client, name: &str) -> Result<u64> {
    client.mutex(name)?.run(|lease| async move { lease.token().get() }).await
}

#[test]
fn the_shard_hash_is_stable_and_ignores_the_order_of_the_list() {
    for engines in ["a,b,c", "c,a,b"] {
        let config = Config { routes: vec![route("**", engines)], ..Config::default() };
        let shard = |n| config.locate(&Name::new(&format!("carts/{n}")).unwrap()).unwrap().engine;
        assert_eq!((0..12).map(shard).collect::<String>(), "acbccaaccbaa");
    }
}

#[tokio::test]
async fn a_later_client_is_refused_only_names_that_it_routes_differently() {
    let servers = Arc::<Servers>::default();
    // With this many routes, the announcement is split over several claims.
    let many = || (0..200).map(|n| route(&format!("filler-é/{n}/**"), "a"));
    let first = servers.client(many().chain([route("**", "a")]));
    token(&first, "x/1").await.unwrap();
    let second = servers.client(many().chain([route("x/**", "b"), route("**", "a")]));
    let error = token(&second, "x/1").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Refused);
    assert!(error.to_string().contains("routes disagree"), "{error}");
    token(&second, "y/1").await.unwrap();
    token(&first, "x/1").await.unwrap();
}

#[tokio::test]
async fn only_neighbouring_phases_run_side_by_side() {
    for (from, to) in [("a", "b"), ("a,b", "a,b,c")] {
        for (first, second) in
            [(Phase::Old, Phase::Both), (Phase::Both, Phase::New), (Phase::Old, Phase::New)]
        {
            let servers = Arc::<Servers>::default();
            let [running, newcomer] =
                [first, second].map(|phase| servers.client([moving("**", from, phase, to)]));
            for name in (0..8).map(|n| n.to_string()) {
                let guard = running.mutex(&name).unwrap().lock().await.unwrap();
                let tried = newcomer.mutex(&name).unwrap().try_lock().await.if_free();
                if (first, second) == (Phase::Old, Phase::New) {
                    assert_eq!(tried.unwrap_err().kind(), ErrorKind::Refused);
                } else {
                    assert!(tried.unwrap().is_none(), "{first:?} and {second:?} both hold {name}");
                }
                guard.release().await.unwrap();
            }
        }
    }
}

#[tokio::test]
async fn pages_merge_the_shards_in_order() {
    let client = Arc::<Servers>::default().client([route("**", "a,b,c")]);
    let names: Vec<_> = (10..30).map(|n| n.to_string()).collect();
    let _guards = client.all(&names).unwrap().lock().await.unwrap();
    let (mut query, mut listed) = (Query { limit: 3, ..Query::default() }, Vec::new());
    loop {
        let page = client.inspect(query.clone()).await.unwrap();
        listed.extend(page.queues.iter().map(|queue| queue.name.to_string()));
        let Some(next) = page.next else { break };
        query.after = Some(next);
    }
    assert_eq!(listed, names);
}

#[tokio::test]
async fn an_error_keeps_the_marks_of_its_engine() {
    struct Unresolved;

    impl Connector for Unresolved {
        fn describe(&self, url: &str) -> Result<EngineInfo> {
            Servers::default().describe(url)
        }

        fn open(&self, _: &str) -> Work<Result<Arc<dyn Engine>>> {
            let error = Error::new(ErrorKind::Unavailable, "connect", "no answer").with_mark(Mark::SlowDns);
            Box::pin(std::future::ready(Err(error)))
        }
    }

    for route in [route("**", "a"), route("**", "a,b"), moving("**", "a", Phase::Both, "b")] {
        let client = client(Arc::new(Unresolved), [route]);
        let connecting = client.connect_route(&Name::new("x").unwrap()).await.unwrap_err();
        let listing = client.inspect(Query::default()).await.unwrap_err();
        assert!(connecting.has_mark(Mark::SlowDns), "{connecting}");
        assert!(listing.has_mark(Mark::SlowDns), "{listing}");
    }
}

/// A client whose one route moves from the shards `from` to the shards `to`.
fn resharding(servers: &Arc<Servers>, from: Range<usize>, phase: Phase, to: Range<usize>) -> Client {
    let names = |shards: Range<usize>| shards.map(|n| format!("s{n:03}")).collect::<Vec<_>>();
    let engines = names(0..to.end).into_iter().map(|name| (name.clone(), EngineUrl(name))).collect();
    let routes = vec![moving("**", &names(from).join(","), phase, &names(to).join(","))];
    let config = Config { engines, routes, ..Config::default() };
    Client::builder_dyn(crate::open(config, Arc::clone(servers) as _, Env::system()).unwrap())
        .spawn()
        .unwrap()
}

#[tokio::test]
async fn pairs_of_shards_share_lanes_only_in_a_large_move() {
    for (from, to, count, first) in [
        (0..16, 16..32, 256, "s000+s016"),
        (0..100, 0..101, 200, "s000"),
        (0..128, 128..256, 256, "s000..s007+s128..s135"),
    ] {
        let client = resharding(&Arc::default(), from, Phase::Both, to);
        let lanes = client.engine().router().unwrap().lanes();
        assert_eq!((lanes.len(), &*lanes[0].name), (count, first));
    }
}

#[tokio::test]
async fn a_move_with_shared_lanes_excludes_and_lists_across_its_cut_over() {
    let servers = Arc::<Servers>::default();
    let client = |phase| resharding(&servers, 0..20, phase, 15..35);
    let names: Vec<_> = (100..160).map(|n| n.to_string()).collect();
    let both = client(Phase::Both);
    assert!(both.engine().router().unwrap().lanes().iter().any(|lane| lane.name.contains("..")));
    let mut guards = Vec::new();
    for name in &names {
        guards.push(both.mutex(name).unwrap().lock().await.unwrap());
    }
    for phase in [Phase::Both, Phase::New] {
        let other = client(phase);
        for name in &names {
            assert!(other.mutex(name).unwrap().try_lock().await.if_free().unwrap().is_none(), "{name}");
        }
        let page = both.inspect(Query { limit: 100, ..Query::default() }).await.unwrap();
        assert_eq!(page.queues.iter().map(|queue| queue.name.as_str()).collect::<Vec<_>>(), names);
    }
}
