//! Joins that fail, and may reach the engine after the service has given them up.

use std::sync::{Arc, Mutex};

use leasehold::{Client, Engine, EngineInfo, Env, Error, ErrorKind, IfFree, Manner, Memory, Outcome, Reach};
use leasehold_core::engine::Left;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{Claim, Leave, Reply, Standing};
use leasehold_server::Right;
use serde_json::json;

use crate::support::{Service, eventually, new_key, within};
use crate::tokens::TokensFile;

/// An engine that holds back every `join` and try of the names that start with `late`, and fails the leaves of `late/dead`.
#[derive(Debug)]
struct Link {
    engine: Arc<dyn Engine>,
    info: EngineInfo,
    held_back: Mutex<Vec<Claim>>,
    /// The names of the locks that have had an eviction.
    evicted: Mutex<Vec<String>>,
}

impl Link {
    fn new() -> Arc<Self> {
        Self::over(Arc::new(Memory::new(Env::system())))
    }

    fn over(engine: Arc<dyn Engine>) -> Arc<Self> {
        let mut info = engine.info().clone();
        (info.reach, info.portable_claims) = (Reach::Network, true);
        Arc::new(Self { engine, info, held_back: Mutex::default(), evicted: Mutex::default() })
    }

    fn hold_back(&self, claims: &[Claim]) -> Option<Reply<Standing>> {
        let error = Error::new(ErrorKind::Unavailable, "join", "no answer").with_outcome(Outcome::Unknown);
        claims[0].name.as_str().starts_with("late").then(|| {
            self.held_back.lock().unwrap().extend_from_slice(claims);
            Reply::ready(claims.iter().map(|_| Err(error.clone())).collect())
        })
    }

    fn evictions(&self, name: &str) -> usize {
        self.evicted.lock().unwrap().iter().filter(|evicted| *evicted == name).count()
    }

    /// Delivers the lock's first join behind its withdrawal, and waits until the lock is free again.
    async fn recovers(&self, name: &str) {
        eventually(async || (self.evictions(name) > 0).then_some(())).await;
        let claim = self.held_back.lock().unwrap().iter().find(|claim| claim.name.as_str() == name).cloned();
        assert!(matches!(self.engine.join(&[claim.unwrap()]).await[..], [Ok(Standing::Held { .. })]));
        let mutex = Client::builder_dyn(self.engine.clone()).spawn().unwrap().mutex(name).unwrap();
        within(mutex.lock()).await.unwrap().release().await.unwrap();
    }
}

impl Wrapper for Link {
    fn inner(&self) -> &dyn Engine {
        &*self.engine
    }

    fn info(&self) -> &EngineInfo {
        &self.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.hold_back(claims).unwrap_or_else(|| self.engine.join(claims))
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.hold_back(claims).unwrap_or_else(|| self.engine.try_claim(claims))
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        if claims.iter().any(|leave| leave.claim.name.as_str().starts_with("late/dead")) {
            let error = Error::new(ErrorKind::Unavailable, "leave", "the engine is down");
            return Reply::ready(claims.iter().map(|_| Err(error.clone())).collect());
        }
        let reply = self.engine.leave(claims);
        let evictions = claims.iter().filter(|leave| leave.manner == Manner::Evict);
        self.evicted.lock().unwrap().extend(evictions.map(|leave| leave.claim.name.to_string()));
        reply
    }
}

#[tokio::test]
async fn a_replica_removes_a_late_claim_only_if_it_has_generated_the_key() {
    let link = Link::new();
    let service = Service::over(link.clone(), |_| {}).await;
    let keyed = json!({"name": "late/keyed", "key": new_key(), "ttl_ms": 600_000});
    service.http.post("/v1/acquire?give_up=true", keyed).await.expect(503);
    service.http.post("/v1/acquire", json!({"name": "late/m", "ttl_ms": 600_000})).await.expect(503);
    link.recovers("late/m").await;
    assert_eq!(link.evictions("late/keyed"), 0, "its caller may join again at another replica");
}

#[tokio::test]
async fn an_engine_that_is_down_does_not_delay_the_evictions_of_another() {
    let folder = leasehold_testkit::scratch().unwrap();
    let file = folder.path().join("leasehold.toml");
    let routes = "engines = { a.url = 'sqlite:a.db', b.url = 'sqlite:b.db' }
                  routes = [{ pattern = 'late/dead/*', engine = 'a' }, { pattern = '**', engine = 'b' }]";
    std::fs::write(&file, routes).unwrap();
    let link = Link::over(leasehold_server::open(&format!("config:{}", file.display())).await.unwrap());
    let service = Service::over(link.clone(), |_| {}).await;
    for name in (0..20).map(|n| format!("late/dead/{n}")).chain(["late/m".to_owned()]) {
        service.http.post("/v1/acquire", json!({"name": name, "ttl_ms": 600_000})).await.expect(503);
    }
    link.recovers("late/m").await;
}

#[tokio::test]
async fn a_client_removes_its_late_claim_without_the_right_admin() {
    let (link, tokens) = (Link::new(), TokensFile::new());
    let token = tokens.grant("shop", &[], &[Right::Lock]);
    let service = Service::over(link.clone(), |config| config.tokens = Some(tokens.path.clone())).await;
    let client = leasehold::connect(&format!("leasehold://{}?token={token}", service.address)).await.unwrap();
    let mutex = client.mutex("late/m").unwrap().at_least(std::time::Duration::from_secs(600));
    mutex.try_lock().await.if_free().unwrap_err();
    link.recovers("late/m").await;
}

#[tokio::test]
async fn failed_requests_without_a_key_do_not_use_up_the_limit() {
    let service = Service::over(Link::new(), |config| config.limits.claims = 2).await;
    for _ in 0..5 {
        service.http.post("/v1/acquire", json!({"name": "late/dead", "ttl_ms": 600_000})).await.expect(503);
    }
    service.http.post("/v1/acquire", json!({"name": "free"})).await.expect(200);
}

#[tokio::test]
#[ignore = "long: waits until two claims have stopped counting"]
async fn failed_requests_with_a_key_do_not_count_for_their_ttl() {
    let service = Service::over(Link::new(), |config| config.limits.claims = 2).await;
    let acquire = async |name| {
        service.http.post("/v1/acquire", json!({"name": name, "key": new_key(), "ttl_ms": 600_000})).await
    };
    acquire("late/dead").await.expect(503);
    acquire("late/dead").await.expect(503);
    eventually(async || (acquire("a").await.status == 200).then_some(())).await;
    eventually(async || (acquire("b").await.status == 200).then_some(())).await;
    acquire("c").await.expect(429);
}
