//! The routing engine over memory engines. The simulator and the facade's tests cover load, faults and real servers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::kit::Work;
use leasehold_core::{Client, Engine, EngineInfo, Env, ErrorKind, Memory, Name, Pattern, Query, Result};

use crate::{Config, Connector, EngineUrl, Move, Phase, Placement, RouteConfig};

/// Memory engines by URL, which all clients of a test share.
#[derive(Default)]
struct Servers(Mutex<BTreeMap<String, Memory>>);

impl Servers {
    fn get(&self, url: &str) -> Memory {
        self.0.lock().unwrap().entry(url.into()).or_insert_with(|| Memory::new(Env::system())).clone()
    }

    fn client(self: &Arc<Self>, routes: impl IntoIterator<Item = RouteConfig>) -> Client {
        let engines = ["a", "b", "c"].map(|name| (name.to_owned(), EngineUrl(name.into()))).into();
        let config = Config { engines, routes: routes.into_iter().collect(), ..Config::default() };
        Client::builder_dyn(crate::open(config, Arc::clone(self) as _, Env::system()).unwrap())
            .spawn()
            .unwrap()
    }

    /// The token of one lock of a client that then shuts down.
    async fn token(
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

fn on(engines: &str) -> Placement {
    Placement::Global(engines.split(',').map(str::to_owned).collect())
}

fn route(pattern: &str, engines: &str) -> RouteConfig {
    RouteConfig::new(Pattern::new(pattern).unwrap(), on(engines))
}

fn moving(pattern: &str, from: &str, phase: Phase, to: &str) -> RouteConfig {
    RouteConfig { moving: Some(Move { phase, to: on(to) }), ..route(pattern, from) }
}

async fn token(client: &Client, name: &str) -> Result<u64> {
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
async fn tokens_rise_over_a_move_and_back_and_other_routes_keep_theirs() {
    let servers = Arc::<Servers>::default();
    let neighbour = || route("x/kept", "b");
    let kept = servers.token([neighbour()], "x/kept").await.unwrap();
    let mut last = 0;
    for (from, to) in [("a", "b"), ("b", "a"), ("a", "b"), ("b", "a,b,c"), ("a,b,c", "a,c")] {
        let phases = [Phase::Old, Phase::Both, Phase::New].map(|phase| moving("x/**", from, phase, to));
        for step in phases.into_iter().chain([route("x/**", to)]) {
            let next = servers.token([neighbour(), step], "x/1").await.unwrap();
            assert!(next > last, "{from} to {to}: {next} after {last}");
            last = next;
        }
    }
    let raw = token(&Client::new(servers.get("b")).unwrap(), "x/kept").await.unwrap();
    assert!(raw > kept);
    assert!(servers.token([neighbour()], "x/kept").await.unwrap() < raw + 100);
}

#[tokio::test]
async fn a_split_route_keeps_its_offset() {
    let servers = Arc::<Servers>::default();
    let moved = servers.token([moving("x/**", "a", Phase::New, "b")], "x/y/1").await.unwrap();
    assert!(servers.token([route("x/y/**", "b"), route("x/**", "b")], "x/y/1").await.unwrap() > moved);
}

#[tokio::test]
async fn a_skipped_cut_over_and_a_retired_engine_are_refused() {
    let servers = Arc::<Servers>::default();
    servers.token([moving("x/**", "a", Phase::Both, "b")], "x/1").await.unwrap();
    let skipped = servers.token([route("x/**", "b")], "x/1").await.unwrap_err();
    assert!(skipped.to_string().contains("never cut over"), "{skipped}");
    // Before the cut-over the move can be abandoned.
    servers.token([route("x/**", "a")], "x/1").await.unwrap();
    servers.token([moving("x/**", "a", Phase::New, "b")], "x/1").await.unwrap();
    for stale in [route("x/**", "a"), moving("x/**", "a", Phase::Old, "b")] {
        let error = servers.token([stale], "x/1").await.unwrap_err();
        assert!(error.to_string().contains("has moved from a to b"), "{error}");
    }
}

#[tokio::test]
async fn connecting_does_not_cut_over_and_a_client_that_only_inspects_sees_it_later() {
    let (servers, name) = (Arc::<Servers>::default(), Name::new("x/1").unwrap());
    let [inspector, holder] = [(); 2].map(|()| servers.client([moving("x/**", "a", Phase::New, "b")]));
    inspector.connect_route(&name).await.unwrap();
    assert_eq!(servers.get("b").setting(None).await.unwrap(), None);
    let guard = holder.mutex("x/1").unwrap().lock().await.unwrap();
    let queue = inspector.inspect(Query::exactly(&name)).await.unwrap().queue(&name).unwrap();
    assert_eq!(queue.claims[0].token, Some(guard.token()));
}

#[tokio::test]
async fn a_newcomer_is_refused_only_the_names_in_dispute() {
    let servers = Arc::<Servers>::default();
    // Enough routes to need several claims.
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
                let tried = newcomer.mutex(&name).unwrap().try_lock().await;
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
async fn names_that_stay_behind_keep_their_offset_when_their_old_route_moves_on() {
    let servers = Arc::<Servers>::default();
    let before = servers.token([moving("x/**", "a", Phase::New, "b")], "x/vip/1").await.unwrap();
    let routes = || [route("x/vip/**", "b"), moving("x/**", "b", Phase::New, "c")];
    servers.token(routes(), "x/1").await.unwrap();
    assert!(servers.token(routes(), "x/vip/1").await.unwrap() > before);
}

#[tokio::test]
async fn an_idle_route_cannot_skip_its_cut_over_and_is_admitted_after_it() {
    let servers = Arc::<Servers>::default();
    let busy = servers.client([moving("idle/**", "a", Phase::New, "b"), route("**", "a")]);
    token(&busy, "other").await.unwrap();
    // The move is marked in the background, which needs no timer on memory engines.
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    let finished = servers.client([route("idle/**", "b"), route("**", "a")]);
    let error = token(&finished, "idle/1").await.unwrap_err();
    assert!(error.to_string().contains("never cut over"), "{error}");
    let first = token(&busy, "idle/1").await.unwrap();
    assert!(token(&finished, "idle/1").await.unwrap() > first);
}

#[tokio::test]
async fn a_file_from_an_earlier_move_is_refused() {
    let servers = Arc::<Servers>::default();
    for (from, to) in [("a", "b"), ("b", "c")] {
        servers.token([moving("x/**", from, Phase::New, to)], "x/1").await.unwrap();
    }
    for phase in [Phase::Both, Phase::New] {
        let error = servers.token([moving("x/**", "a", phase, "b")], "x/1").await.unwrap_err();
        assert!(error.to_string().contains("out of date"), "{error}");
    }
}
