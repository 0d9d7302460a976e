//! The default limits of a server: the size of packets and transactions, and the connections of one host.

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use leasehold_core::kit::ordered::Store;
use leasehold_core::{ErrorKind, Outcome};
use leasehold_testkit::proxy::Proxy;

use crate::common::*;
use crate::support::{Fixture, LONG, url};

#[tokio::test(flavor = "multi_thread")]
async fn a_full_session_refuses_more_locks_and_ends_safely() {
    let server = Fixture::with_long_sessions().server;
    // The limit applies to the total length of the paths, so a long chroot reaches it with few locks.
    let chroot = format!("/{}", "x".repeat(20_000));
    let client = client(&url(&server, &chroot), LONG).await;
    let lock = async |nth: usize| client.mutex(&format!("m{nth}")).unwrap().lock().await;
    let mut guards = Vec::new();
    for nth in 0..99 {
        guards.push(lock(nth).await.unwrap());
    }
    let error = lock(99).await.map(drop).unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Refused, Outcome::NotApplied));
    insta::assert_snapshot!(error);
    assert_eq!(children(&bare(&server.url()).await, &chroot).await.len(), 99, "the refusal left a node");
    assert_eq!(client.engine().names("", 1000).await.len(), 99);

    guards.pop().unwrap().release().await.unwrap();
    guards.push(lock(99).await.unwrap());

    server.end_sessions().unwrap();
    server.kill().unwrap();
    server.restart().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 1,500 locks"]
async fn the_list_of_names_may_be_longer_than_a_request() {
    let fixture = Fixture::with_long_sessions();
    let client = client(&fixture.url(), LONG).await;
    // An escaped slash takes three bytes, so the names add up to more than `jute.maxbuffer`.
    let _guards: Vec<_> = stream::iter(0..1500)
        .map(async |nth| client.mutex(&format!("{nth:04}{}", "/".repeat(250))).unwrap().lock().await.unwrap())
        .buffer_unordered(50)
        .collect()
        .await;
    assert_eq!(client.engine().names("0", 10).await.len(), 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn fifty_clients_on_one_host_fit_the_default_connection_limit() {
    let fixture = Fixture::with_long_sessions();
    let mut guards = Vec::new();
    for nth in 0..50 {
        let client = client(&fixture.url(), LONG).await;
        guards.push(within("it locks", client.mutex(&format!("m{nth}")).unwrap().lock()).await.unwrap());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_beyond_its_watch_budget_reconnects_and_misses_nothing() {
    let fixture = Fixture::new();
    let proxy = Proxy::before(fixture.server.addr(), 1).unwrap();
    // With this chroot the paths of the locks alone exceed 128 KiB, and so do those of the holders.
    let url = url(&fixture.server, &format!("{}/{}", fixture.chroot, "x".repeat(12_000)));
    let engine = open(&url.replace(&fixture.server.addr().to_string(), &proxy.addr().to_string())).await;
    let (store, bare) = (engine.store(), bare(&fixture.url()).await);
    let session = store.open(60 * SECOND).await.unwrap().id;
    let (mut holders, mut waits) = (Vec::new(), Vec::new());
    for nth in 0..12 {
        let [holder, waiter] = [1, 2].map(|id| claim(&format!("m{nth}"), 2 * nth + id));
        store.enter(&session, &holder).await.unwrap();
        let queue = store.enter(&session, &waiter).await.unwrap().contenders;
        waits.push(tokio::spawn(store.gone(&holder.name, &queue[0].key, &queue[1].key, 0)));
        holders.push(queue[0].key.clone());
    }
    assert_eq!(store.owned(&session).await.unwrap().len(), 24);

    proxy.reset();
    within("the session reconnects", ask(async || store.beat(&session).await)).await;

    for holder in &holders {
        bare.set_data(holder, b"__REVOKE__", None).await.unwrap();
    }
    until("a sweep finds every revocation", async || {
        let owned = ask(async || store.owned(&session).await).await;
        owned.iter().filter(|contender| contender.revoked).count() == holders.len()
    })
    .await;
    assert!(!waits.iter().any(|wait| wait.is_finished()), "a waiter woke although its holder is there");
    // The first waiters have used up the watch budget, and keep their watches, so the last waiters must poll.
    for (holder, wait) in holders.iter().zip(&mut waits).skip(10).rev() {
        bare.delete(holder, None).await.unwrap();
        within("the waiter wakes", wait).await.unwrap();
    }
    for holder in &holders[..10] {
        bare.delete(holder, None).await.unwrap();
    }
    waits.truncate(10);
    assert!(within("all waiters wake", join_all(waits)).await.iter().all(Result::is_ok));
}
