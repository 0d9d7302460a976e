//! A connection that breaks, a session that ends, a server that dies, stands still, or has its nodes changed by hand.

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
use crate::support::{self, LONG, Place, url};

/// The URL of a place, with a proxy before its server.
fn through(proxy: &Proxy, place: &Place) -> String {
    place.url().replace(&place.server.addr().to_string(), &proxy.addr().to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_contender_whose_answer_was_lost_is_found_again() {
    let place = Place::new();
    let proxy = Proxy::before(place.server.addr(), 1).unwrap();
    let (engine, bare) = (open(&through(&proxy, &place)).await, bare(&place.url()).await);
    let (first, claim) = (claim("other", 1), claim("m", 4));
    token(&engine.join_one(&first).await);
    // So that nothing need be looked at before.
    for before in [2, 3].map(|id| common::claim("m", id)) {
        token(&engine.join_one(&before).await);
        engine.release(&before).await;
    }
    proxy.drop_way(Way::ToClient);
    let reply = engine.join(std::slice::from_ref(&claim));
    let joining = tokio::spawn(async { reply.await.remove(0) });
    let path = format!("{}/m", place.chroot);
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
    // It is as good as any other.
    assert_eq!(token(&engine.look(&claim).await), held);
    engine.release(&claim).await;
    assert_eq!(children(&bare, &path).await, [""; 0]);
    assert!(matches!(engine.look(&first).await, Standing::Held { .. }), "the session has lived on");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_way_makes_no_session_shorter_than_the_server_allows() {
    let server = Server::builder().option("minSessionTimeout", "1200").start().unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    // Longer than half the shortest session, to and fro: the next that is asked for is longer than it.
    proxy.delay(TICK, Duration::ZERO);
    let engine = open(&format!("zookeeper://{}?timeout=60s", proxy.addr())).await;
    assert!(engine.info().ttl_min >= Duration::from_millis(1200), "{:?}", engine.info().ttl_min);
}

#[tokio::test(flavor = "multi_thread")]
async fn asked_twice_at_once_it_stands_in_line_once() {
    let place = Place::new();
    let (engine, bare) = (open(&place.url()).await, bare(&place.url()).await);
    token(&engine.join_one(&claim("other", 1)).await);
    for id in 2..20 {
        let claim = claim(&format!("m{id}"), id);
        drop(engine.try_join(&claim).now_or_never());
        token(&engine.join_one(&claim).await);
        assert_eq!(children(&bare, &format!("{}/m{id}", place.chroot)).await.len(), 1);
        engine.release(&claim).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn asked_many_times_at_once_it_stands_in_line_once() {
    let place = Place::new();
    let (engine, bare) = (open(&place.url()).await, bare(&place.url()).await);
    token(&engine.join_one(&claim("other", 1)).await);
    for id in 2..20 {
        let claim = claim(&format!("m{id}"), id);
        let path = format!("{}/m{id}", place.chroot);
        // Nothing is known of the lock, so they look, and make its node.
        let answers = within("all are answered", join_all((0..8).map(|_| engine.join_one(&claim)))).await;
        let tokens: Vec<_> = answers.iter().map(token).collect();
        assert_eq!(children(&bare, &path).await.len(), 1);
        assert!(tokens.iter().all(|one| *one == tokens[0]), "{tokens:?}");
        engine.release(&claim).await;
        assert_eq!(children(&bare, &path).await, [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_has_ended_is_the_end_of_all_it_held() {
    // No guard ends by its own deadline here, nor is one renewed before the test is over.
    let place = Place::patient();
    let client = client(&place.url(), LONG).await;
    let mut guards = Vec::new();
    for nth in 0..20 {
        guards.push(client.mutex(&format!("m{nth}")).unwrap().lock().await.unwrap());
    }
    place.server.end_sessions().unwrap();
    within("all are known to be lost", join_all(guards.iter().map(|guard| guard.lost()))).await;
    for guard in &guards {
        let reason = guard.renewal_error().unwrap().to_string();
        assert!(reason.contains("ZooKeeper: session expired"), "{reason}");
    }
    let again = within("it goes on under a new session", client.mutex("m0").unwrap().lock()).await.unwrap();
    assert!(again.token() > guards[0].token());
}

#[tokio::test(flavor = "multi_thread")]
async fn who_holds_nothing_can_look_after_any_outage() {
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
        while let Err(error) = engine.inspect(leasehold_core::Query::default()).await {
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hold_is_not_longer_than_what_was_confirmed() {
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
async fn holds_outlive_a_server_that_is_killed_and_comes_back() {
    let server = support::start();
    let client = client(&url(&server, ""), 20 * SECOND).await;
    let guard = client.mutex("m").unwrap().lock().await.unwrap();
    let waiting = tokio::spawn({
        let lock = client.mutex("m").unwrap();
        async move { lock.lock().await }
    });
    server.kill().unwrap();
    server.restart().unwrap();
    // Confirmed anew, by the same session.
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
async fn where_all_data_is_lost_tokens_begin_anew_and_a_fence_says_so() {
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
async fn a_contender_that_is_deleted_or_revoked_by_hand_is_lost() {
    let place = Place::new();
    let (client, bare) = (client(&place.url(), 2 * SECOND).await, bare(&place.url()).await);
    for by_hand in ["delete", "__REVOKE__"] {
        let guard = client.mutex("m").unwrap().lock().await.unwrap();
        let path = format!("{}/m", place.chroot);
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
async fn a_revocation_that_is_read_beside_what_cannot_be_is_heard_of() {
    let place = Place::new();
    let (client, bare) = (client(&place.url(), 4 * SECOND).await, bare(&place.url()).await);
    let mut held = Vec::new();
    for name in ["revoked", "unreadable"] {
        let guard = client.mutex(name).unwrap().lock().await.unwrap();
        let path = format!("{}/{name}", place.chroot);
        held.push((guard, format!("{path}/{}", children(&bare, &path).await[0])));
    }
    let [(revoked, node), (_other, unreadable)] = &held[..] else { panic!("two are held") };
    let allow =
        async |what| bare.set_acl(unreadable, &[Acl::new(what, AuthId::anyone())], None).await.unwrap();
    allow(Permission::ADMIN).await;
    bare.set_data(node, b"__REVOKE__", None).await.unwrap();
    within("it has been read", async {
        while !place.server.ask("wchp").unwrap().contains(node) {
            pause().await;
        }
    })
    .await;
    allow(Permission::ALL).await;
    within("it is known to be lost", revoked.lost()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_servers_leave_time_for_the_one_that_answers() {
    let place = Place::new();
    let silent = [(); 20].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let hosts: String =
        silent.iter().map(|listener| format!("{},", listener.local_addr().unwrap())).collect();
    let url = format!("{}&timeout=60s", place.url().replace("://", &format!("://{hosts}")));
    let client = client(&url, 60 * SECOND).await;
    drop(within("a session is opened", client.mutex("m").unwrap().lock()).await.unwrap());
}

#[tokio::test]
async fn a_persistent_node_in_a_queue_is_shown_with_its_remedy() {
    let place = Place::new();
    let (engine, bare) = (open(&place.url()).await, bare(&place.url()).await);
    let node = format!("{}/m/lock-0000000000", place.chroot);
    bare.mkdir(&node, &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.unwrap();
    let page = engine.inspect(leasehold_core::Query { limit: 1, ..Default::default() }).await.unwrap();
    assert_eq!(
        *page.queues[0].claims[0].meta.owner,
        format!("another client (persistent node `{node}`: it stays until it is deleted)")
    );
}
