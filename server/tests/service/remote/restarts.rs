//! A holder renews when its connection is back, and a service that has lost its file then pauses.

use std::net::SocketAddr;

use leasehold::{ClaimRef, Client, Manner, Name, Query};
use leasehold_testkit::scratch;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::{TTL, connect, lock, try_lock};
use crate::support::{Service, within};

/// Forwards each TCP connection to the service that is current when it is accepted.
struct Balancer {
    address: SocketAddr,
    current: watch::Sender<SocketAddr>,
    open: watch::Receiver<usize>,
}

impl Balancer {
    async fn before(service: &Service) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, (count, open)) = (listener.local_addr().unwrap(), watch::channel(0));
        let (current, target) = watch::channel(service.address);
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let (service, count) = (*target.borrow(), count.clone());
                count.send_modify(|count| *count += 1);
                tokio::spawn(async move {
                    if let Ok(mut service) = TcpStream::connect(service).await {
                        drop(tokio::io::copy_bidirectional(&mut client, &mut service).await);
                    }
                    count.send_modify(|count| *count -= 1);
                });
            }
        });
        Self { address, current, open }
    }

    async fn has_open(&mut self, is_enough: impl Fn(usize) -> bool) {
        within(self.open.wait_for(|open| is_enough(*open))).await.unwrap();
    }

    /// Stops `old` once a holder has connected to it, and then sends new connections to `new`.
    async fn replace(&mut self, old: Service, new: &Service) {
        self.has_open(|open| open >= 2).await;
        old.stop().await;
        self.current.send_replace(new.address);
    }
}

async fn is_paused(client: &Client) -> bool {
    let name = Name::new("unused").unwrap();
    let listed = client.inspect(Query::exactly(&name)).await.unwrap().queue(&name);
    let is_busy = try_lock(client, "unused").await.unwrap().is_none();
    assert_eq!(listed.is_some_and(|queue| queue.claims[0].meta.owner.contains("leasehold pause")), is_busy);
    is_busy
}

#[tokio::test]
async fn a_holder_notices_a_new_file_before_its_renewal_is_due_and_the_service_pauses() {
    let old = Service::start().await;
    let mut balancer = Balancer::before(&old).await;
    let guard = lock(&connect(balancer.address).await, "m").await;
    let new = Service::start().await;
    balancer.replace(old, &new).await;
    within(guard.lost()).await;
    assert!(is_paused(&connect(new.address).await).await);
}

#[tokio::test]
async fn a_restart_on_the_same_file_keeps_holds_and_an_eviction_starts_no_pause() {
    let directory = scratch().unwrap();
    let url = format!("sqlite:{}/service.db", directory.path().display());
    let old = Service::on(&url, |_| {}).await;
    let mut balancer = Balancer::before(&old).await;
    let holder = connect(balancer.address).await;
    let (kept, evicted) = (lock(&holder, "kept").await, lock(&holder, "evicted").await);
    let (deadline, new) = (kept.deadline(), Service::on(&url, |_| {}).await);
    let operator = connect(new.address).await;
    operator
        .unlock(ClaimRef { name: evicted.name().clone(), id: evicted.id() }, Manner::Evict)
        .await
        .unwrap();
    balancer.replace(old, &new).await;
    within(evicted.lost()).await;
    within(kept.renewed(deadline)).await;
    assert!(kept.is_valid() && !is_paused(&operator).await);
}

#[tokio::test]
async fn only_a_renewal_with_a_token_of_another_file_starts_a_pause() {
    let old = Service::start().await;
    let held = old.http.post("/v1/acquire", json!({"name": "m"})).await.expect(200);
    let (new, key, token) = (Service::start().await, &held["key"], &held["token"]);
    let client = connect(new.address).await;
    let renewal = |token| json!({"name": "m", "key": key, "token": token, "ttl_ms": 1000});
    let batch = json!({"claims": [{"name": "m", "key": key, "ttl_ms": 1000}]});
    new.http.post("/v1/batch/refresh?tokens=x", batch.clone()).await.expect(400);
    for query in ["", "?tokens=0"] {
        let answer = new.http.post(&format!("/v1/batch/refresh{query}"), batch.clone()).await.expect(200);
        assert_eq!(answer["results"][0]["state"], "gone");
    }
    new.http.post("/v1/check", json!({"name": "m", "token": token})).await.expect(200);
    new.http.post("/v1/renew", renewal(json!(1u64 << 52))).await.expect(410);
    assert!(!is_paused(&client).await);
    new.http.post("/v1/renew", renewal(token.clone())).await.expect(410);
    assert!(is_paused(&client).await);
}

#[tokio::test]
#[ignore = "long: waits until idle connections are closed"]
async fn a_client_that_holds_nothing_keeps_no_connection() {
    let service = Service::start().await;
    let mut balancer = Balancer::before(&service).await;
    let client = connect(balancer.address).await;
    client.mutex("reserved").unwrap().reserve(TTL).await.unwrap();
    let guard = lock(&client, "m").await;
    balancer.has_open(|open| open >= 2).await;
    guard.release().await.unwrap();
    balancer.has_open(|open| open == 0).await;
}
