//! A standby that is granted the lock but never begins its term is not named as the leader.

use std::pin::pin;
use std::time::Duration;

use leasehold::{Client, Name, Query};
use leasehold_testkit::consul::Consul;
use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::events::{until, within};
use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::Redis;
use leasehold_testkit::zookeeper::ZooKeeper;

use crate::support::World;

async fn connect(url: &str) -> Client {
    let client = leasehold::connect(url).await.unwrap();
    let ttl = client.info().ttl_max.min(Duration::from_secs(3600));
    Client::builder_dyn(client.engine().clone()).ttl(ttl).spawn().unwrap()
}

async fn is_held_by(client: &Client, name: &str, address: &str) -> bool {
    let name = Name::new(name).unwrap();
    let queue = client.inspect(Query::exactly(&name)).await.unwrap().queue(&name);
    let mut holders = queue.into_iter().flat_map(|queue| queue.claims).filter(|claim| claim.token.is_some());
    holders.any(|holder| holder.meta.payload.as_deref() == Some(address))
}

/// The standby's task is not polled while it is granted the lock, which looks like its death to others.
async fn is_named_only_once_it_leads(url: &str) {
    let (world, one, two) = (World::new(), connect(url).await, connect(url).await);
    let election = one.election("e").unwrap();
    let leader = async || election.leader().await.unwrap().map(|leader| leader.address.to_string());
    let plain = election.candidate("plain").lock().await.unwrap();
    let (standby, task) = two.election("e").unwrap().build_campaign("standby").unwrap();
    let mut task = pin!(task);
    tokio::select! {
        () = &mut task => panic!("the campaign has ended"),
        () = until("the standby waits", async || is_held_by(&one, "e#leasehold-queued", "standby").await) => {}
    }
    assert_eq!(leader().await.unwrap(), "plain");

    plain.release().await.unwrap();
    until("the standby is granted the lock", async || is_held_by(&one, "e", "standby").await).await;
    assert_eq!(leader().await, None);
    assert_eq!(within("a role", election.follow().next()).await.unwrap().unwrap().leader(), None);
    let command = tokio::task::block_in_place(|| world.ran(&["leader", "e", "--engine", url]));
    assert_eq!((command.code(), &*command.out), (3, ""), "{command:?}");

    tokio::select! {
        () = &mut task => panic!("the campaign has ended"),
        next = within("the standby leads", election.next_leader(None)) => assert_eq!(&*next.unwrap().address, "standby"),
    }
    drop(standby);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs redis"]
async fn redis() {
    is_named_only_once_it_leads(&Redis::start().unwrap().url()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd"]
async fn etcd() {
    is_named_only_once_it_leads(&Etcd::start().unwrap().url()).await;
}

macro_rules! long {
    ($($test:ident: $server:ty,)+) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
        #[ignore = "long: another engine of the matrix"]
        async fn $test() {
            is_named_only_once_it_leads(&<$server>::start().unwrap().url()).await;
        }
    )+};
}

long! {
    postgres: Postgres,
    mysql: MariaDb,
    zookeeper: ZooKeeper,
    consul: Consul,
    dynamodb: DynamoDb,
}
