//! Broken connections, ended sessions, killed or paused servers, and nodes that an operator changes.

use std::fs;
use std::net::TcpListener;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use leasehold_core::{Engine, ErrorKind, Outcome, Standing};
use leasehold_testkit::crash::a_wiped_server_begins_anew;
use leasehold_testkit::proxy::{Proxy, Way};
use leasehold_testkit::zookeeper::{TICK, ZooKeeper as Server};
use zookeeper_client::{Acl, Acls, AuthId, CreateMode, Permission};

use crate::common::{self, *};
use crate::support::{self, Fixture, LONG, url};

/// The fixture's URL, changed to connect through `proxy`.
fn through(proxy: &Proxy, fixture: &Fixture) -> String {
    fixture.url().replace(&fixture.server.addr().to_string(), &proxy.addr().to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_join_finds_its_node_after_a_lost_reply() {
    let fixture = Fixture::new();
    let proxy = Proxy::before(fixture.server.addr(), 1).unwrap();
    let (engine, bare) = (open(&through(&proxy, &fixture)).await, bare(&fixture.url()).await);
    let (first, claim) = (claim("other", 1), claim("m", 4));
    token(&engine.join_one(&first).await);
    // Use the lock first, so that the engine caches it, and the next join starts with its create instead of a read.
    for before in [2, 3].map(|id| common::claim("m", id)) {
        token(&engine.join_one(&before).await);
        engine.release(&before).await;
    }
    proxy.drop_way(Way::ToClient);
    let reply = engine.join(std::slice::from_ref(&claim));
    let joining = tokio::spawn(async { reply.await.remove(0) });
    let path = format!("{}/m", fixture.chroot);
    within("the request has arrived", async {
        while children(&bare, &path).await.is_empty() {
            pause().await;
        }
    })
    .await;
    proxy.await_loss().unwrap();
    proxy.heal().unwrap();
    let error = within("the loss is noticed", joining).await.unwrap().unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown), "{error}");
    let held = token(&within("it is found", engine.join_one(&claim)).await);
    assert_eq!(children(&bare, &path).await.len(), 1);
    // The recovered claim can be refreshed and released like any other.
    assert_eq!(token(&engine.look(&claim).await), held);
    engine.release(&claim).await;
    assert_eq!(children(&bare, &path).await, [""; 0]);
    assert!(matches!(engine.look(&first).await, Standing::Held { .. }), "the session has lived on");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_network_does_not_lower_the_minimum_ttl() {
    let server = Server::builder().option("minSessionTimeout", "1200").start().unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    // The delay makes the first probe for the minimum session timeout fail, so the next probe requests more than that
    // minimum.
    proxy.delay(TICK, Duration::ZERO);
    let engine = open(&format!("zookeeper://{}?timeout=60s", proxy.addr())).await;
    assert!(engine.info().ttl_min >= Duration::from_millis(1200), "{:?}", engine.info().ttl_min);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_repeated_after_cancellation_creates_one_node() {
    let fixture = Fixture::new();
    let (engine, bare) = (open(&fixture.url()).await, bare(&fixture.url()).await);
    token(&engine.join_one(&claim("other", 1)).await);
    for id in 2..20 {
        let claim = claim(&format!("m{id}"), id);
        drop(engine.try_join(&claim).now_or_never());
        token(&engine.join_one(&claim).await);
        assert_eq!(children(&bare, &format!("{}/m{id}", fixture.chroot)).await.len(), 1);
        engine.release(&claim).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_joins_of_one_claim_create_one_node() {
    let fixture = Fixture::new();
    let (engine, bare) = (open(&fixture.url()).await, bare(&fixture.url()).await);
    token(&engine.join_one(&claim("other", 1)).await);
    for id in 2..20 {
        let claim = claim(&format!("m{id}"), id);
        let path = format!("{}/m{id}", fixture.chroot);
        // The lock is not cached, so these joins read its node, and then create it.
        let answers = within("all are answered", join_all((0..8).map(|_| engine.join_one(&claim)))).await;
        let tokens: Vec<_> = answers.iter().map(token).collect();
        assert_eq!(children(&bare, &path).await.len(), 1);
        assert!(tokens.iter().all(|one| *one == tokens[0]), "{tokens:?}");
        engine.release(&claim).await;
        assert_eq!(children(&bare, &path).await, [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ended_session_loses_all_its_locks() {
    // The TTL is so long that no guard expires or is renewed during the test.
    let fixture = Fixture::with_long_sessions();
    let client = client(&fixture.url(), LONG).await;
    let mut guards = Vec::new();
    for nth in 0..20 {
        guards.push(client.mutex(&format!("m{nth}")).unwrap().lock().await.unwrap());
    }
    fixture.server.end_sessions().unwrap();
    within("all are known to be lost", join_all(guards.iter().map(|guard| guard.lost()))).await;
    for guard in &guards {
        let reason = guard.renewal_error().unwrap().to_string();
        assert!(reason.contains("ZooKeeper: session expired"), "{reason}");
    }
    let again = within("it goes on under a new session", client.mutex("m0").unwrap().lock()).await.unwrap();
    assert!(again.token() > guards[0].token());
}

#[tokio::test(flavor = "multi_thread")]
async fn inspect_recovers_after_its_session_expires() {
    let server = Server::builder().option("maxSessionTimeout", "4000").start().unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    let url = url(&server, "").replace(&server.addr().to_string(), &proxy.addr().to_string());
    let engine = open(&url).await;
    proxy.black_hole();
    within("the session ends", async {
        while !server.ask("dump").unwrap().contains("Session Sets (0)") {
            pause().await;
        }
    })
    .await;
    proxy.heal().unwrap();
    within("it looks again", async {
        while let Err(error) = engine.inspect(leasehold_core::Query::default(), None).await {
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_expires_while_the_server_is_paused() {
    let server = support::start();
    let client = client(&url(&server, ""), 2 * SECOND).await;
    let guard = client.mutex("m").unwrap().lock().await.unwrap();
    server.pause().unwrap();
    within("it ends by its own deadline", guard.lost()).await;
    assert!(!guard.is_valid());
    server.resume().unwrap();
    let next = within("it can be had again", client.mutex("m").unwrap().lock()).await.unwrap();
    assert!(next.token() > guard.token());
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_survive_a_server_crash_and_restart() {
    let server = support::start();
    let client = client(&url(&server, ""), 20 * SECOND).await;
    let guard = client.mutex("m").unwrap().lock().await.unwrap();
    let waiting = tokio::spawn({
        let lock = client.mutex("m").unwrap();
        async move { lock.lock().await }
    });
    server.kill().unwrap();
    server.restart().unwrap();
    // Taking another lock confirms that the same session has reconnected.
    let other = within("another can be had", client.mutex("other").unwrap().lock()).await.unwrap();
    assert!(guard.is_valid() && other.token() > guard.token());
    guard.release().await.unwrap();
    let next = within("the next one is let in", waiting).await.unwrap().unwrap();
    next.release().await.unwrap();
    other.release().await.unwrap();
    let bare = bare(&server.url()).await;
    within("nothing is left behind", async {
        while children(&bare, "/").await != ["zookeeper"] {
            pause().await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_data_loss_tokens_restart_and_a_fence_refuses_them() {
    let server = support::start();
    let wipe = || {
        server.kill().unwrap();
        fs::remove_dir_all(server.folder().join("version-2")).unwrap();
        server.restart().unwrap();
    };
    let client = async |at| client(&format!("zookeeper://{at}"), 60 * SECOND).await;
    a_wiped_server_begins_anew(server.addr(), client, wipe).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_or_revoking_a_node_ends_its_hold() {
    let fixture = Fixture::new();
    let (client, bare) = (client(&fixture.url(), 2 * SECOND).await, bare(&fixture.url()).await);
    for by_hand in ["delete", "__REVOKE__"] {
        let guard = client.mutex("m").unwrap().lock().await.unwrap();
        let path = format!("{}/m", fixture.chroot);
        let node = format!("{path}/{}", children(&bare, &path).await[0]);
        match by_hand {
            "delete" => bare.delete(&node, None).await.unwrap(),
            data => drop(bare.set_data(&node, data.as_bytes(), None).await.unwrap()),
        }
        within("it is known to be lost", guard.lost()).await;
        let next = within("it can be had again", client.mutex("m").unwrap().lock()).await.unwrap();
        assert!(!guard.is_valid() && next.token() > guard.token());
        next.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_is_detected_although_another_node_is_unreadable() {
    let fixture = Fixture::new();
    let (client, bare) = (client(&fixture.url(), 4 * SECOND).await, bare(&fixture.url()).await);
    let mut held = Vec::new();
    for name in ["revoked", "unreadable"] {
        let guard = client.mutex(name).unwrap().lock().await.unwrap();
        let path = format!("{}/{name}", fixture.chroot);
        held.push((guard, format!("{path}/{}", children(&bare, &path).await[0])));
    }
    let [(revoked, node), (_other, unreadable)] = &held[..] else { panic!("two are held") };
    let allow =
        async |what| bare.set_acl(unreadable, &[Acl::new(what, AuthId::anyone())], None).await.unwrap();
    allow(Permission::ADMIN).await;
    bare.set_data(node, b"__REVOKE__", None).await.unwrap();
    within("it has been read", async {
        while !fixture.server.ask("wchp").unwrap().contains(node) {
            pause().await;
        }
    })
    .await;
    allow(Permission::ALL).await;
    within("it is known to be lost", revoked.lost()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connecting_succeeds_despite_many_unresponsive_servers() {
    let fixture = Fixture::new();
    let silent = [(); 20].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let hosts: String =
        silent.iter().map(|listener| format!("{},", listener.local_addr().unwrap())).collect();
    let url = format!("{}&timeout=60s", fixture.url().replace("://", &format!("://{hosts}")));
    let client = client(&url, 60 * SECOND).await;
    drop(within("a session is opened", client.mutex("m").unwrap().lock()).await.unwrap());
}

#[tokio::test]
async fn a_persistent_node_in_a_queue_is_shown_with_its_remedy() {
    let fixture = Fixture::new();
    let (engine, bare) = (open(&fixture.url()).await, bare(&fixture.url()).await);
    let node = format!("{}/m/lock-0000000000", fixture.chroot);
    bare.mkdir(&node, &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.unwrap();
    let page = engine.inspect(leasehold_core::Query { limit: 1, ..Default::default() }, None).await.unwrap();
    assert_eq!(
        *page.queues[0].claims[0].meta.owner,
        format!("another client (persistent node `{node}`: it stays until it is deleted)")
    );
}
