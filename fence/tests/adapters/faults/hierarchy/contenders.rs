//! The fences that check the lock itself.

use std::fmt::Debug;
use std::time::Duration;

use leasehold_core::{ClaimRef, Manner};
use leasehold_fence::{Error, Sequencer, consul, etcd, zookeeper};
use leasehold_testkit::consul::Consul;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::zookeeper::ZooKeeper;
use zookeeper_client::{Acls, CheckWriteError, CreateMode};

use super::assert_refused;

/// A child is refused as soon as any one of its three holds has ended, although the other two remain. That is so both on a plain
/// engine and on a route that has moved there, whose tokens have an offset.
async fn every_hold_is_checked<H, E: Debug>(
    url: &str,
    root: &str,
    enter: impl AsyncFn(&Sequencer) -> Result<H, Error<E>>,
    write: impl AsyncFn(&mut H) -> Result<(), Error<E>>,
    read: impl AsyncFn(&mut H) -> Result<(), Error<E>>,
) {
    let directory = leasehold_testkit::scratch().unwrap();
    let file = directory.path().join("leasehold.toml");
    let engines = format!("[engines.old]\nurl = 'sqlite:old.db'\n[engines.new]\nurl = '{url}'\n");
    let route = "[[routes]]\npattern = '**'\nengine = 'old'\nmove = { phase = 'new', engine = 'new' }";
    std::fs::write(&file, engines + route).unwrap();
    let connect = async |url: &str| leasehold::connect(url).ttl(Duration::from_secs(30)).await.unwrap();
    let (moved, plain) = (connect(&format!("config:{}", file.display())).await, connect(url).await);
    for (nth, locks) in [&moved, &plain].into_iter().flat_map(|locks| [locks; 3]).enumerate() {
        let (tree, level) = (locks.hierarchy(&format!("{root}{nth}")).unwrap(), nth % 3);
        let guard = tree.node(&format!("{root}{nth}/eu/berlin")).unwrap().lock().await.unwrap();
        let who = Sequencer::from(&guard);
        assert_eq!(who.is_held(&plain).await.unwrap(), nth >= 3, "only the moved route has an offset");
        let mut entered = enter(&who).await.unwrap();
        write(&mut entered).await.unwrap();
        read(&mut entered).await.unwrap();
        assert!(who.is_held(locks).await.unwrap());

        let lease = guard.ancestors().get(level).unwrap_or(&guard);
        locks.unlock(ClaimRef { name: lease.name().clone(), id: lease.id() }, Manner::Evict).await.unwrap();
        assert_refused(&who, write(&mut entered)).await;
        assert_refused(&who, read(&mut entered)).await;
        assert_refused(&who, enter(&who)).await;
        assert!(!who.is_held(locks).await.unwrap());
    }
}

#[tokio::test]
async fn etcd() {
    let server = Etcd::start().unwrap();
    let channel = tonic::transport::Endpoint::try_from(server.endpoint()).unwrap().connect().await.unwrap();
    every_hold_is_checked(
        &server.url(),
        "etcd",
        async |who: &Sequencer| etcd::Locks::new().enter(who, channel.clone()).await,
        async |entered: &mut etcd::Entered<_>| entered.put("a", "1").await,
        async |entered: &mut etcd::Entered<_>| entered.get("a").await.map(|a| assert_eq!(a.unwrap(), b"1")),
    )
    .await;
}

#[tokio::test]
async fn consul() {
    let server = Consul::start().unwrap();
    drop(leasehold_core::tls::provider().install_default());
    let (client, url) = (reqwest::Client::new(), format!("http://{}", server.addr()));
    every_hold_is_checked(
        &server.url(),
        "consul",
        async |who: &Sequencer| consul::Locks::new().enter(who, client.clone(), &url).await,
        async |entered: &mut consul::Entered| entered.set("a", "1").await,
        async |entered: &mut consul::Entered| {
            let get = serde_json::json!({"KV": {"Verb": "get", "Key": "a"}});
            entered.transact(&[get]).await.map(|results| assert_eq!(results.len(), 1))
        },
    )
    .await;
}

#[tokio::test]
async fn zookeeper() {
    let server = ZooKeeper::builder().fast().option("tickTime", "2000").start().unwrap();
    let connector = zookeeper_client::Client::connector().with_session_timeout(Duration::from_secs(40));
    let client = connector.connect(&server.addr().to_string()).await.unwrap();
    client.create("/a", b"", &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.unwrap();
    every_hold_is_checked(
        &server.url(),
        "zookeeper",
        async |who: &Sequencer| zookeeper::Locks::new().enter(who, client.clone()).await,
        async |entered: &mut zookeeper::Entered| {
            entered.set("/a", b"1", None).await?;
            // The checks do not count as the caller's operations.
            let missing = entered.set("/none", b"1", None).await;
            assert!(matches!(
                missing,
                Err(Error::Storage(CheckWriteError::OperationFailed { index: 0, .. }))
            ));
            Ok(())
        },
        async |entered: &mut zookeeper::Entered| {
            entered.get("/a").await.map(|a| assert_eq!(a.unwrap().0, b"1"))
        },
    )
    .await;
}
