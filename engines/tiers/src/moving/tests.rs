//! Tests of moves between memory engines.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_core::engine::{Answers, Refusal, Reply, Swap, TimesLeft, TokensRise};
use leasehold_core::job::{Call, JobStore, Records};
use leasehold_core::kit::{Work, wrapper};
use leasehold_core::{
    Claim, ClaimId, Client, Engine, EngineInfo, Env, ErrorKind, Guarantee, IfFree, ListingHandle, Memory,
    Meta, Name, Page, Query, Result, Standing,
};

use crate::moving::plan::Plan;
use crate::routing::table::Table;
use crate::support::host::Host;
use crate::tests::{Servers, client, config, moving, route, token};
use crate::{Config, Connector, EngineUrl, Phase, RouteConfig, RouteMove};

#[tokio::test]
async fn repeated_moves_raise_tokens_and_leave_other_routes_alone() {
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
async fn try_in_phase_both_holds_both_engines_or_neither() {
    let (name, ttl, at_least) = (Name::new("x/1").unwrap(), Duration::from_secs(600), Duration::ZERO);
    let claim = Claim {
        name: name.clone(),
        id: ClaimId(1),
        capacity: 1,
        weight: 1,
        ttl,
        at_least,
        raise: None,
        meta: Meta::default(),
    };
    let claims = [claim];
    for (taken, was_waiting) in [("a", false), ("b", false), ("a", true), ("b", true)] {
        let servers = Arc::<Servers>::default();
        let client = servers.client([moving("x/**", "a", Phase::Both, "b")]);
        let engines_with_claim = async || {
            let mut count = 0;
            for server in ["a", "b"] {
                let queue =
                    servers.get(server).inspect(Query::exactly(&name), None).await.unwrap().queue(&name);
                count += queue
                    .iter()
                    .flat_map(|queue| &queue.claims)
                    .filter(|claim| claim.id == ClaimId(1))
                    .count();
            }
            count
        };
        // The first lock opens the route. That must happen before the direct lock below, so that it finds no hold on the old
        // engine alone.
        token(&client, "x/0").await.unwrap();
        let direct = Client::new(servers.get(taken)).unwrap();
        let guard = direct.mutex("x/1").unwrap().lock().await.unwrap();
        if was_waiting {
            assert!(matches!(client.engine().join(&claims).await[0], Ok(Standing::Queued { .. })));
        }
        let tried = client.engine().try_claim(&claims).await.remove(0).unwrap();
        assert_eq!((tried, engines_with_claim().await), (Standing::Refused(Refusal::Busy), 0), "{taken}");

        client.engine().join(&claims).await;
        guard.release().await.unwrap();
        assert!(matches!(client.engine().try_claim(&claims).await[0], Ok(Standing::Held { .. })));
        assert_eq!(engines_with_claim().await, 2);
    }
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
async fn an_inspecting_client_follows_the_cut_over_without_performing_it() {
    let (servers, name) = (Arc::<Servers>::default(), Name::new("x/1").unwrap());
    let [inspector, holder] = [(); 2].map(|()| servers.client([moving("x/**", "a", Phase::New, "b")]));
    inspector.connect_route(&name).await.unwrap();
    assert_eq!(servers.get("b").setting(None).await.unwrap(), None);
    let guard = holder.mutex("x/1").unwrap().lock().await.unwrap();
    let queue = inspector.inspect(Query::exactly(&name)).await.unwrap().queue(&name).unwrap();
    assert_eq!(queue.claims[0].token, Some(guard.token()));
}

#[tokio::test]
async fn names_split_off_before_a_second_move_keep_their_offset() {
    let servers = Arc::<Servers>::default();
    let before = servers.token([moving("x/**", "a", Phase::New, "b")], "x/vip/1").await.unwrap();
    let routes = || [route("x/vip/**", "b"), moving("x/**", "b", Phase::New, "c")];
    servers.token(routes(), "x/1").await.unwrap();
    assert!(servers.token(routes(), "x/vip/1").await.unwrap() > before);
}

#[tokio::test]
async fn an_idle_route_is_refused_until_its_cut_over() {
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
async fn a_configuration_from_an_earlier_move_is_refused() {
    let servers = Arc::<Servers>::default();
    for (from, to) in [("a", "b"), ("b", "c")] {
        servers.token([moving("x/**", from, Phase::New, to)], "x/1").await.unwrap();
    }
    for phase in [Phase::Both, Phase::New] {
        let error = servers.token([moving("x/**", "a", phase, "b")], "x/1").await.unwrap_err();
        assert!(error.to_string().contains("out of date"), "{error}");
    }
}

/// Creates a client whose configuration has other names for the servers. `engines` is a list of `NAME=URL` pairs.
fn renamed(servers: &Arc<Servers>, engines: &str, routes: impl IntoIterator<Item = RouteConfig>) -> Client {
    let pairs = engines.split(',').filter_map(|pair| pair.split_once('='));
    let engines = pairs.map(|(name, url)| (name.to_owned(), EngineUrl(url.into()))).collect();
    let config = Config { engines, routes: routes.into_iter().collect(), ..Config::default() };
    Client::builder_dyn(crate::open(config, Arc::clone(servers) as _, Env::system()).unwrap())
        .spawn()
        .unwrap()
}

async fn renamed_token(servers: &Arc<Servers>, engines: &str, route: RouteConfig) -> Result<u64> {
    let client = renamed(servers, engines, [route]);
    let token = token(&client, "x/1").await;
    client.shutdown(Duration::from_secs(30)).await.unwrap();
    token
}

/// Replaces a server's record.
async fn store(servers: &Servers, url: &str, new: String) {
    let engine = servers.get(url);
    let expected = engine.setting(None).await.unwrap();
    engine.setting(Some(Swap { expected, new })).await.unwrap();
}

async fn stored(servers: &Servers, url: &str) -> String {
    servers.get(url).setting(None).await.unwrap().unwrap()
}

#[track_caller]
fn assert_refused(result: Result<u64>, words: &str) {
    let error = result.unwrap_err();
    assert!(error.kind() == ErrorKind::Refused && error.to_string().contains(words), "{error}");
}

#[tokio::test]
async fn tokens_rise_whatever_the_engines_are_called() {
    let (servers, mut last) = (Arc::<Servers>::default(), 0);
    // In the third move, the old and the new engine name mean the same server.
    for (from, to) in [("a", "b"), ("b", "c"), ("c", "c"), ("c", "a")] {
        for (old, new, phase) in [
            ("old", "new", Phase::Both),
            ("new", "old", Phase::New),
            ("p", "q", Phase::Both),
            ("old", "new", Phase::New),
        ] {
            let engines = format!("{old}={from},{new}={to}");
            let next = renamed_token(&servers, &engines, moving("x/**", old, phase, new)).await.unwrap();
            assert!(next > last, "{engines} in {phase:?}: {next} after {last}");
            last = next;
        }
    }
}

#[tokio::test]
async fn stale_routes_are_refused_despite_new_names_or_patterns() {
    let servers = Arc::<Servers>::default();
    servers.token([moving("x/**", "a", Phase::Both, "b")], "x/1").await.unwrap();
    assert_refused(renamed_token(&servers, "a=b", route("**", "a")).await, "never cut over");
    servers.token([moving("x/**", "a", Phase::New, "b")], "x/1").await.unwrap();
    for stale in [route("x/*", "b"), route("**", "b"), moving("x/**", "b", Phase::New, "c")] {
        assert_refused(renamed_token(&servers, "b=a,c=c", stale).await, "out of date");
    }
    servers.token([route("**", "a")], "y/1").await.unwrap();
    // A narrower route is accepted on an engine that the move did not involve, because it may be meant for new names.
    servers.token([route("x/new/**", "c"), route("x/**", "b")], "x/new/1").await.unwrap();
}

#[tokio::test]
async fn a_retried_move_covers_the_routes_current_names() {
    let servers = Arc::<Servers>::default();
    let with_vip = |phase| [route("x/vip/**", "a"), moving("x/**", "a", phase, "b")];
    let before = servers.token(with_vip(Phase::Both), "x/1").await.unwrap();
    let after = servers.token([moving("x/**", "a", Phase::New, "b")], "x/vip/1").await.unwrap();
    assert!(after > before + (1 << 44));

    let servers = Arc::<Servers>::default();
    servers.token(with_vip(Phase::New), "x/1").await.unwrap();
    assert_refused(servers.token([moving("x/**", "a", Phase::New, "b")], "x/vip/1").await, "earlier route");
}

#[tokio::test]
async fn a_route_moves_to_a_clone_of_its_engine() {
    let servers = Arc::<Servers>::default();
    let before = servers.token([moving("x/**", "a", Phase::New, "b")], "x/1").await.unwrap();
    store(&servers, "c", stored(&servers, "b").await).await;
    let both = servers.token([moving("x/**", "b", Phase::Both, "c")], "x/1").await.unwrap();
    let after = servers.token([moving("x/**", "b", Phase::New, "c")], "x/1").await.unwrap();
    assert!(before < both && both + (1 << 44) < after);
    assert_refused(servers.token([route("x/**", "b")], "x/1").await, "out of date");
}

#[tokio::test]
async fn a_lost_record_is_refused_or_repaired() {
    let (servers, step) = (Arc::<Servers>::default(), |phase| [moving("x/**", "a", phase, "b")]);
    let before = servers.token(step(Phase::New), "x/1").await.unwrap();
    store(&servers, "a", "{}".into()).await;
    assert_refused(servers.token(step(Phase::Both), "x/1").await, "lost its record");
    servers.token(step(Phase::New), "x/1").await.unwrap();
    assert!(servers.token(step(Phase::Both), "x/1").await.unwrap() > before);

    store(&servers, "b", "{}".into()).await;
    for file in [step(Phase::Both), step(Phase::New), [route("x/**", "b")]] {
        assert_refused(servers.token(file, "x/1").await, "lost their data");
    }
}

#[tokio::test]
async fn listing_shows_the_old_token_of_a_pre_cut_over_holder() {
    for (from, to) in [("a", "b"), ("a", "a,b")] {
        let servers = Arc::<Servers>::default();
        let both = servers.client([moving("**", from, Phase::Both, to)]);
        let (new, mut guards) = (servers.client([moving("**", from, Phase::New, to)]), Vec::new());
        for nth in 0..8 {
            if nth == 4 {
                token(&new, "other").await.unwrap();
            }
            guards.push(both.mutex(&nth.to_string()).unwrap().try_lock().await.unwrap());
        }
        assert!(guards[4].token().get() > guards[3].token().get() + (1 << 44));
        for (guard, client) in guards.iter().flat_map(|guard| [(guard, &both), (guard, &new)]) {
            let queue =
                client.inspect(Query::exactly(guard.name())).await.unwrap().queue(guard.name()).unwrap();
            assert_eq!(
                (queue.claims[0].token, &*queue.claims[0].meta.owner),
                (Some(guard.token()), both.owner())
            );
        }
    }
}

#[tokio::test]
async fn a_minimum_hold_survives_the_cut_over() {
    let servers = Arc::<Servers>::default();
    let job =
        Client::new(servers.get("a")).unwrap().mutex("x/1").unwrap().at_least(Duration::from_secs(3600));
    job.lock().await.unwrap().release().await.unwrap();
    servers.token([moving("x/**", "a", Phase::New, "b")], "x/2").await.unwrap();
    assert!(
        servers
            .client([route("x/**", "b")])
            .mutex("x/1")
            .unwrap()
            .try_lock()
            .await
            .if_free()
            .unwrap()
            .is_none()
    );
}

#[tokio::test]
async fn a_reservation_and_its_extension_survive_the_cut_over() {
    use Phase::{Both, New, Old};
    let (hour, name) = (Duration::from_secs(3600), "x/1".parse().unwrap());
    for (made, extended) in [(Old, Old), (Old, New), (Both, Old), (Both, Both), (Both, New)] {
        let servers = Arc::<Servers>::default();
        let client = |phase| servers.client([moving("x/**", "a", phase, "b")]);
        let maker = client(made);
        let token = maker.mutex("x/1").unwrap().reserve(hour).await.unwrap().unwrap();
        maker.shutdown(hour).await.unwrap();
        let extender = client(extended);
        let mutex = extender.mutex("x/1").unwrap();
        // Only a lock performs the cut-over.
        assert!(mutex.try_lock().await.if_free().unwrap().is_none());
        mutex.extend_reservation(token, hour * 3).await.unwrap();
        mutex.work_under(token, hour).await.unwrap().release().await.unwrap();
        extender.shutdown(hour).await.unwrap();

        let after = client(New);
        let mutex = after.mutex("x/1").unwrap();
        assert!(mutex.try_lock().await.if_free().unwrap().is_none());
        let queue = after.inspect(leasehold_core::Query::exactly(&name)).await.unwrap().queue(&name).unwrap();
        assert!(queue.claims[0].ttl_left > hour * 2, "{made:?}, {extended:?}: {queue:?}");
        assert!(mutex.end_reservation(token).await.unwrap());
        assert!(mutex.try_lock().await.unwrap().token() > token);
    }
}

#[tokio::test]
async fn the_phase_both_refuses_to_extend_what_only_the_old_engine_has() {
    let (servers, hour) = (Arc::<Servers>::default(), Duration::from_secs(3600));
    let mutex = |phase| servers.client([moving("x/**", "a", phase, "b")]).mutex("x/1").unwrap();
    let token = mutex(Phase::Old).reserve(hour).await.unwrap().unwrap();
    let error = mutex(Phase::Both).extend_reservation(token, hour).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    assert!(mutex(Phase::Both).end_reservation(token).await.unwrap());
}

#[tokio::test]
async fn cut_over_fails_if_the_offset_breaks_a_requirement() {
    let servers = Arc::<Servers>::default();
    let require = vec![Guarantee::TokensRise(TokensRise::ClockAhead)];
    let step = |phase| [RouteConfig { require: require.clone(), ..moving("**", "a", phase, "b") }];
    servers.token(step(Phase::Both), "x").await.unwrap();
    assert_eq!(servers.token(step(Phase::New), "x").await.unwrap_err().kind(), ErrorKind::Unsupported);
    servers.token(step(Phase::Old), "x").await.unwrap();
}

#[tokio::test]
async fn cut_over_refuses_an_already_connected_old_client() {
    let servers = Arc::<Servers>::default();
    let idle = servers.client([moving("**", "a", Phase::Old, "b")]);
    idle.engine().router().unwrap().connect_all().await.unwrap();
    servers.token([moving("**", "a", Phase::New, "b")], "x").await.unwrap();
    assert_refused(token(&idle, "x").await, "out of date");
}

/// Opens engines that report their listings as incomplete: those of job records if the flag is set, and otherwise those of locks.
struct Resharding<T>(T, bool);

impl<T> std::fmt::Debug for Resharding<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Resharding")
    }
}

impl Connector for Resharding<Arc<Servers>> {
    fn describe(&self, url: &str) -> Result<EngineInfo> {
        self.0.describe(url)
    }

    fn open(&self, url: &str) -> Work<Result<Arc<dyn Engine>>> {
        Box::pin(std::future::ready(Ok(Arc::new(Resharding(self.0.get(url), self.1)) as _)))
    }
}

const MOVING: &str = "keys are moving; try again later";

impl wrapper::Wrapper for Resharding<Memory> {
    fn inner(&self) -> &dyn Engine {
        &self.0
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        let (page, incomplete) = (self.0.inspect(query, handle), (!self.1).then_some(MOVING));
        Box::pin(async move { Ok(Page { incomplete, ..page.await? }) })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(Arc::new(Resharding(self.0.jobs()?, self.1)))
    }
}

impl JobStore for Resharding<Arc<dyn JobStore>> {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        self.0.read(name)
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        self.0.swap(name, expected, new)
    }

    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> Call<'a, Records> {
        Box::pin(async move {
            Ok(Records { incomplete: self.1.then_some(MOVING), ..self.0.list(query, handle).await? })
        })
    }

    leasehold_core::without!(warning);
}

#[tokio::test]
async fn a_cut_over_relies_on_no_incomplete_listing() {
    for of_jobs in [false, true] {
        let (servers, both) = (Arc::<Servers>::default(), || moving("x/**", "a", Phase::Both, "b"));
        let resharding = Arc::new(Resharding(Arc::clone(&servers), of_jobs));
        let cut_over = async |connector: Arc<dyn Connector>| {
            RouteMove::all(&config([both()]), connector, Env::system())?[0].cut_over().await
        };
        let error = cut_over(Arc::clone(&resharding) as _).await.unwrap_err();
        assert!(error.is_transient() && error.to_string().contains(MOVING), "{error}");
        // Meanwhile, locks work, and other callers get their listings.
        let client = client(resharding, [both()]);
        let _guard = client.mutex("x/1").unwrap().lock().await.unwrap();
        let (query, handle) = (Query { prefix: "x/".into(), after: None, limit: 10 }, ListingHandle::new());
        let page = client.inspect_with(query, &handle).await.unwrap();
        assert_eq!((page.queues.len(), page.incomplete.is_some()), (1, !of_jobs));
        cut_over(servers).await.unwrap();
    }
}

/// Opens engines that know the time left of one claim. The one with this URL says that it has resent each join.
struct Resending<T>(T, &'static str, bool);

impl<T> std::fmt::Debug for Resending<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Resending")
    }
}

impl Connector for Resending<Arc<Servers>> {
    fn describe(&self, url: &str) -> Result<EngineInfo> {
        self.0.describe(url)
    }

    fn open(&self, url: &str) -> Work<Result<Arc<dyn Engine>>> {
        Box::pin(std::future::ready(Ok(Arc::new(Resending(self.0.get(url), self.1, url == self.1)) as _)))
    }
}

impl wrapper::Wrapper for Resending<Memory> {
    fn inner(&self) -> &dyn Engine {
        &self.0
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        let (reply, resent) = (self.0.join(claims), self.2);
        Reply::new(async move { Answers { results: reply.await, resent } })
    }

    fn times_left(&self, _: &Name) -> Work<Result<TimesLeft>> {
        Box::pin(async { Ok(vec![(ClaimId(1), Duration::from_secs(1))]) })
    }
}

#[tokio::test]
async fn a_moving_route_passes_on_what_its_engines_say() {
    for (phase, resending, is_used) in [
        (Phase::Old, "a", true),
        (Phase::Both, "a", true),
        (Phase::Both, "b", true),
        (Phase::Both, "c", false),
        (Phase::New, "b", true),
    ] {
        let connector = Arc::new(Resending(Arc::<Servers>::default(), resending, false));
        let engine =
            crate::open(config([moving("x/**", "a", phase, "b")]), connector, Env::system()).unwrap();
        let claim = |id| Claim {
            name: Name::new(&format!("x/{id}")).unwrap(),
            id: ClaimId(id),
            capacity: 1,
            weight: 1,
            ttl: Duration::from_secs(30),
            at_least: Duration::ZERO,
            raise: None,
            meta: Meta::default(),
        };
        // The first join opens the route, and a batch is split by its destinations.
        for claims in [vec![claim(1)], vec![claim(2)], vec![claim(3), claim(4)]] {
            let Answers { results, resent } = engine.join(&claims).answers().await;
            assert!(results.iter().all(|it| matches!(it, Ok(Standing::Held { .. }))), "{results:?}");
            assert_eq!(resent, is_used, "{phase:?} {resending}");
        }
        assert_eq!(engine.times_left(&claim(1).name).await.unwrap().len(), 1, "{phase:?}");
    }
}

/// Counts the tasks that are started.
#[derive(Default)]
struct Spawning(Servers, AtomicUsize);

impl Connector for Spawning {
    fn describe(&self, url: &str) -> Result<EngineInfo> {
        self.0.describe(url)
    }

    fn open(&self, url: &str) -> Work<Result<Arc<dyn Engine>>> {
        self.0.open(url)
    }

    fn spawn(&self, work: Work<()>) {
        self.1.fetch_add(1, Ordering::Relaxed);
        tokio::spawn(work);
    }
}

#[tokio::test]
async fn opening_a_home_does_not_read_the_shards_that_are_known_to_be_cut_over() {
    let connector = Arc::<Spawning>::default();
    let host = Host { connector: Arc::clone(&connector) as _, env: Env::system() };
    let table = Table::new(config([moving("**", "a", Phase::New, "b,c")]), &host).unwrap();
    let [a, b, c] = ["a", "b", "c"].map(|name| table.tiers[name].0.clone());
    let scope = table.homes().next().unwrap().scope().clone();
    let plan =
        Arc::new(Plan { scope, from: vec![a.clone()], to: vec![b.clone(), c.clone()], require: vec![] });
    plan.cut_over().await.unwrap();
    assert!(plan.is_cut_over(&c).await.unwrap());
    let before = connector.1.load(Ordering::Relaxed);
    plan.finish(&a, &b).await.unwrap();
    assert_eq!(connector.1.load(Ordering::Relaxed), before);
}
