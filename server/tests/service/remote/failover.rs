//! Replicas that fail, and load balancers.

mod faults;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use leasehold::{ClaimRef, ErrorKind, Manner, Outcome};
use leasehold_core::Standing;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::proxy::{Proxy, Way};
use leasehold_testkit::redis::Redis;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::{assert_says, claim, connect, join, listed, lock, refresh, try_lock};
use crate::support::{Service, eventually};

async fn two(url: &str) -> [Service; 2] {
    [Service::on(url, |_| {}).await, Service::on(url, |_| {}).await]
}

/// Puts a proxy in front of each replica, and connects a client that has reached only the first replica.
async fn behind_proxies(replicas: &[Service; 2]) -> ([Proxy; 2], leasehold::Client) {
    let proxies = replicas.each_ref().map(|replica| Proxy::before(replica.address, 0).unwrap());
    proxies[1].black_hole();
    let client = connect(format!("{},{}", proxies[0].addr(), proxies[1].addr())).await;
    (proxies, client)
}

/// A load balancer that assigns new connections to the replicas in round-robin order.
struct Balancer {
    address: SocketAddr,
    /// The next connection goes to the first replica in this list.
    replicas: Arc<Mutex<Vec<SocketAddr>>>,
    connections: Arc<Mutex<JoinSet<()>>>,
}

impl Balancer {
    async fn before(replicas: &[Service]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let replicas =
            Arc::new(Mutex::new(replicas.iter().map(|replica| replica.address).collect::<Vec<_>>()));
        let balancer =
            Self { address: listener.local_addr().unwrap(), replicas, connections: Arc::default() };
        let (replicas, connections) = (Arc::clone(&balancer.replicas), Arc::clone(&balancer.connections));
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut replicas = replicas.lock().unwrap();
                let replica = replicas[0];
                replicas.rotate_left(1);
                connections.lock().unwrap().spawn(async move {
                    let mut server = TcpStream::connect(replica).await.unwrap();
                    drop(tokio::io::copy_bidirectional(&mut client, &mut server).await);
                });
            }
        });
        balancer
    }

    /// Closes all connections, and sends new ones to these replicas.
    async fn switch_to(&self, replicas: &[&Service]) {
        *self.replicas.lock().unwrap() = replicas.iter().map(|replica| replica.address).collect();
        let mut connections = std::mem::take(&mut *self.connections.lock().unwrap());
        connections.shutdown().await;
    }
}

#[tokio::test]
async fn a_portable_hold_outlasts_a_paused_and_a_stopped_replica() {
    let redis = Redis::start().unwrap();
    let replicas = two(&redis.url()).await;
    let ([a, b], client) = behind_proxies(&replicas).await;
    let guard = lock(&client, "m").await;
    let is_held = |standing| matches!(standing, Standing::Held { token, .. } if token == guard.token());

    a.black_hole();
    b.heal().unwrap();
    assert!(is_held(refresh(&client, &guard).await.unwrap()));

    a.heal().unwrap();
    b.refuse().unwrap();
    b.reset();
    assert!(is_held(refresh(&client, &guard).await.unwrap()));
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_replica_that_has_lost_its_engine_is_skipped() {
    let redis = Redis::start().unwrap();
    let link = Proxy::before(redis.addr(), 0).unwrap();
    let cut_off = Service::on(&format!("redis://{}", link.addr()), |_| {}).await;
    let healthy = Service::on(&redis.url(), |_| {}).await;
    let client = connect(format!("{},{}", cut_off.address, healthy.address)).await;
    let guard = lock(&client, "m").await;
    link.refuse().unwrap();
    link.reset();
    assert!(matches!(refresh(&client, &guard).await.unwrap(), Standing::Held { .. }));
}

#[tokio::test]
async fn bound_claim_stays_with_its_replica_while_new_claims_move() {
    let etcd = Etcd::start().unwrap();
    let replicas = two(&etcd.url()).await;
    let ([a, b], client) = behind_proxies(&replicas).await;
    let guard = lock(&client, "m").await;
    let admin = connect(format!("{},{}", replicas[1].address, replicas[0].address)).await;

    // The answer to this join is lost, so it must not be repeated at the other replica.
    a.drop_way(Way::ToClient);
    let (engine, doubtful) = (&**client.engine(), claim("doubtful"));
    let first = engine.join(std::slice::from_ref(&doubtful));
    b.heal().unwrap();
    eventually(async || listed(&admin, &doubtful.name).await.pop()).await;
    a.refuse().unwrap();
    a.reset();
    assert_eq!(first.await.remove(0).unwrap_err().outcome(), Outcome::Unknown);
    let _new = lock(&client, "new").await;
    assert!(join(engine, &doubtful).await.unwrap_err().is_transient());
    assert_eq!(listed(&admin, &doubtful.name).await.len(), 1);

    // A 421 from the other replica must not be taken to mean that the hold is lost.
    let error = refresh(&client, &guard).await.unwrap_err();
    assert_says(&error, ErrorKind::Unavailable, "the replica that has the claim was not reached");
    a.heal().unwrap();
    assert!(matches!(refresh(&client, &guard).await.unwrap(), Standing::Held { .. }));

    admin.unlock(ClaimRef { name: guard.name().clone(), id: guard.id() }, Manner::Evict).await.unwrap();
    let _next = eventually(async || try_lock(&admin, "m").await.unwrap()).await;
}

#[tokio::test]
async fn a_bound_claim_is_found_through_a_load_balancer() {
    let etcd = Etcd::start().unwrap();
    let [a, b] = two(&etcd.url()).await;
    let balancer = Balancer::before(std::slice::from_ref(&a)).await;
    let client = connect(balancer.address).await;
    let guard = lock(&client, "m").await;
    balancer.switch_to(&[&b, &b, &a]).await;
    assert!(matches!(refresh(&client, &guard).await.unwrap(), Standing::Held { .. }));

    // To the client, this looks like a restart.
    balancer.switch_to(&[&b]).await;
    let error = refresh(&client, &guard).await.unwrap_err();
    assert_says(&error, ErrorKind::Unavailable, "or has been restarted");
    lock(&client, "new").await.release().await.unwrap();
}
