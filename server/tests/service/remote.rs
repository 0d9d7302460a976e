//! The library as a client of the service: the engine `leasehold://`.

mod abandoned;
mod failover;
mod losses;
mod refusals;
mod restarts;
mod routes;

use std::fmt::Display;
use std::time::Duration;

use futures_util::StreamExt;
use leasehold::{
    ClaimId, ClaimRef, Client, Durability, Engine, Env, Error, Guard, IfFree, Manner, Meta, Name, Query,
    Reach, Result,
};
use leasehold_core::{Claim, Hint, Refresh, Standing};

use crate::support::{Service, eventually, within};

/// A TTL that is long enough that no hold expires during a test.
const TTL: Duration = Duration::from_secs(600);

async fn connect(address: impl Display) -> Client {
    within(leasehold::connect(&format!("leasehold://{address}")).ttl(TTL).into_future()).await.unwrap()
}

async fn lock(client: &Client, name: &str) -> Guard {
    within(client.mutex(name).unwrap().lock()).await.unwrap()
}

async fn try_lock(client: &Client, name: &str) -> Result<Option<Guard>> {
    within(client.mutex(name)?.try_lock()).await.if_free()
}

async fn listed(client: &Client, name: &Name) -> Vec<ClaimId> {
    let queue = client.inspect(Query::exactly(name)).await.unwrap().queue(name);
    queue.iter().flat_map(|queue| &queue.claims).map(|claim| claim.id).collect()
}

fn claim(name: &str) -> Claim {
    let (name, id, meta) = (Name::new(name).unwrap(), ClaimId(Env::system().rng.next()), Meta::default());
    Claim { name, id, capacity: 1, weight: 1, ttl: TTL, at_least: Duration::ZERO, raise: None, meta }
}

async fn join(engine: &dyn Engine, claim: &Claim) -> Result<Standing> {
    within(engine.join(std::slice::from_ref(claim))).await.remove(0)
}

async fn refresh(client: &Client, guard: &Guard) -> Result<Standing> {
    let claim = ClaimRef { name: guard.name().clone(), id: guard.id() };
    within(client.engine().refresh(&[Refresh { claim, ttl: TTL, raise: None }])).await.remove(0)
}

#[track_caller]
fn assert_says(error: &Error, kind: leasehold::ErrorKind, words: &str) {
    assert!(error.kind() == kind && error.to_string().contains(words), "{error:?}");
}

#[tokio::test]
async fn info_is_that_of_the_engine_behind_the_service() {
    let service = Service::with(|config| config.limits.max_ttl = TTL).await;
    let client = connect(service.address).await;
    let info = client.info();
    assert_eq!(
        (info.engine, info.reach, info.durability),
        ("leasehold", Reach::Network, Durability::SingleNode)
    );
    assert_eq!((info.ttl_max, info.notices_death), (TTL, false));
    let findings = client.engine().examine().await.unwrap();
    assert!(findings.iter().any(|finding| finding.message.contains("the engine `sqlite`")), "{findings:?}");
}

#[tokio::test]
async fn clients_exclude_each_other_and_plain_http_callers() {
    let service = Service::start().await;
    let (one, two) = (connect(service.address).await, connect(service.address).await);
    let name = "a b/../%2F?&é";
    let first = lock(&one, name).await;
    assert!(try_lock(&two, name).await.unwrap().is_none());
    service.http.post("/v1/acquire", serde_json::json!({"name": name})).await.expect(409);
    let token = first.token();
    let release = async {
        eventually(async || (listed(&one, first.name()).await.len() > 1).then_some(())).await;
        first.release().await.unwrap();
    };
    assert!(tokio::join!(lock(&two, name), release).0.token() > token);
}

#[tokio::test]
async fn a_release_reaches_the_waiter_as_a_hint() {
    let service = Service::start().await;
    let client = connect(service.address).await;
    // A waiter that is not refreshed expires within 5 s, which a loaded machine can exceed.
    eventually(async || {
        let waiter = claim("m");
        let guard = lock(&client, "m").await;
        assert!(matches!(join(&**client.engine(), &waiter).await.unwrap(), Standing::Queued { .. }));
        let (token, mut hints) = (guard.token(), client.engine().watch(&waiter.key()));
        let release = async {
            service.http.await_metrics(&["service_open_requests 1"]).await;
            guard.release().await.unwrap();
        };
        let hint = client.clock().in_time(client.clock().now() + waiter.waiting_ttl(), hints.next());
        let hint = tokio::join!(hint, release).0??;
        assert!(matches!(hint, Hint::Held(next) if next > token), "{hint:?}");
        Some(())
    })
    .await;
}

#[tokio::test]
async fn a_follower_finds_the_leader() {
    let service = Service::start().await;
    let (one, two) = (connect(service.address).await, connect(service.address).await);
    let campaign = one.election("e").unwrap().campaign("10.0.0.1:80").unwrap();
    let leader = within(two.election("e").unwrap().next_leader(None)).await.unwrap();
    assert_eq!(&*leader.address, "10.0.0.1:80");
    within(campaign.elected()).await.unwrap();
}

#[tokio::test]
async fn listings_hide_the_key_and_either_id_unlocks() {
    let service = Service::start().await;
    let (owner, admin) = (connect(service.address).await, connect(service.address).await);
    for from_listing in [true, false] {
        let guard = lock(&owner, "m").await;
        let name = guard.name().clone();
        assert_eq!(listed(&owner, &name).await, [guard.id()]);
        let public = listed(&admin, &name).await[0];
        assert_ne!(public, guard.id());
        admin.unlock(ClaimRef { name: name.clone(), id: public }, Manner::Release).await.unwrap();
        assert!(matches!(refresh(&owner, &guard).await.unwrap(), Standing::Held { .. }));

        let key = ClaimRef { name: name.clone(), id: if from_listing { public } else { guard.id() } };
        admin.unlock(key.clone(), Manner::Revoke).await.unwrap();
        assert_eq!(refresh(&owner, &guard).await.unwrap(), Standing::Gone);
        assert_eq!(listed(&admin, &name).await, [public]);
        admin.unlock(key, Manner::Evict).await.unwrap();
        assert_eq!(listed(&admin, &name).await, []);
    }
}

#[tokio::test]
async fn a_long_batch_is_split_and_fails_only_its_invalid_claims() {
    let service = Service::start().await;
    let client = connect(service.address).await;
    let mut claims: Vec<Claim> = (0..70).map(|n| claim(&format!("m{n}"))).collect();
    claims[66].weight = 2;
    // The largest body that valid claims can have: each of these bytes takes six in JSON.
    let text: std::sync::Arc<str> = "\u{1}".repeat(1024).into();
    claims
        .iter_mut()
        .for_each(|claim| claim.meta = Meta { owner: text.clone(), payload: Some(text.clone()) });
    let answers = within(client.engine().join(&claims)).await;
    let failed: Vec<usize> = (0..70).filter(|&n| !matches!(answers[n], Ok(Standing::Held { .. }))).collect();
    assert_eq!(failed, [66], "{answers:?}");
}

#[tokio::test]
async fn request_completes_after_its_reply_is_dropped() {
    let service = Service::start().await;
    let (client, claim) = (connect(service.address).await, claim("m"));
    drop(client.engine().join(std::slice::from_ref(&claim)));
    eventually(async || (listed(&client, &claim.name).await == [claim.id]).then_some(())).await;
}

#[tokio::test]
async fn join_extends_a_short_first_lease_before_returning() {
    let service = Service::start().await;
    let client = connect(service.address).await;
    let standing = join(&**client.engine(), &claim("m")).await.unwrap();
    assert!(matches!(standing, Standing::Held { ttl: TTL, .. }), "{standing:?}");
    let metrics = service.http.get("/metrics").await.text;
    assert!(metrics.contains(r#"route="/v1/batch/refresh""#), "it had no first lease: {metrics}");
}
