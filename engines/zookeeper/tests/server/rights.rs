//! Clients of several users in one queue. A contender blocks later ones even if they may not read its node.

use std::sync::{Arc, Mutex};

use futures_util::StreamExt;
use leasehold_core::credentials::Credentials;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, ErrorKind, Hint, Manner, Name, Query};
use zookeeper_client::{Acls, CreateMode};

use crate::common::*;
use crate::layout::server_with_counter;
use crate::support::{self, Fixture, url};

/// Adds a login to `url`, so that other users cannot read the nodes that this client creates.
fn as_alice(url: &str) -> String {
    url.replace("://", "://alice:sesame@")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_password_is_added_to_an_open_session() {
    let fixture = Fixture::new();
    let (old, new) = (as_alice(&fixture.url()), fixture.url().replace("://", "://alice:changed@"));
    // A client without a login creates the shared parent, so that all users may use it.
    let all = open_without_timers(&fixture.url()).await;
    token(&all.join_one(&claim("all", 1)).await);
    let file = Arc::new(Mutex::new(old.clone()));
    let read = Arc::clone(&file);
    let credentials =
        Credentials::default().rereading_url("the file", move || Some(read.lock().unwrap().clone()));
    let config =
        leasehold_zookeeper::Config::from_url(EngineUrl::parse(&old).unwrap().with_credentials(credentials));
    let running =
        leasehold_zookeeper::open(config.unwrap(), leasehold_testkit::wakeups::frozen_clock()).await.unwrap();
    token(&running.join_one(&claim("before", 2)).await);
    let started_later = open_without_timers(&new).await;
    token(&started_later.join_one(&claim("after", 3)).await);
    assert_eq!(running.try_join(&claim("after", 4)).await.unwrap_err().kind(), ErrorKind::Denied);
    *file.lock().unwrap() = new;
    assert_eq!(ahead(&running.join_one(&claim("after", 5)).await), 1);
    assert_eq!(ahead(&running.join_one(&claim("before", 6)).await), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_behind_an_unreadable_node_waits_without_polling() {
    // Use a separate server, because the test counts its requests.
    let server = support::start();
    let url = url(&server, "");
    let (all, alice, bare) = (
        open_without_timers(&url).await,
        open_without_timers(&as_alice(&url)).await,
        bare(&server.url()).await,
    );
    let (first, hers, next) = (claim("m", 1), claim("m", 2), claim("m", 3));
    // The client without a login joins first, so that all users may use the lock's node.
    token(&all.join_one(&first).await);
    assert_eq!(ahead(&alice.join_one(&hers).await), 1);
    all.release(&first).await;
    let held = token(&alice.look(&hers).await);
    assert_eq!(ahead(&all.join_one(&next).await), 1);

    let page = all.inspect(Query { limit: 1, ..Query::default() }, None).await.unwrap();
    let [holder, waiter] = &page.queues[0].claims[..] else { panic!("{page:?}") };
    assert!(holder.is_foreign() && waiter.id == next.id);
    assert_eq!(&*holder.meta.owner, "another client: no permission to read its node");
    let error = all.try_leave(&hers.key(), Manner::Revoke).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Refused, "{error}");

    let mut hints = all.watch(&next.key());
    let waiting = tokio::spawn(async move { hints.next().await });
    const TURNS: u64 = 200;
    let before = server.packets_received().unwrap();
    for _ in 0..TURNS {
        bare.get_data("/m").await.unwrap();
    }
    let others = server.packets_received().unwrap() - before - TURNS;
    assert!(others < 40, "a waiter made {others} requests while others made {TURNS}");
    assert_eq!(ahead(&all.look(&next).await), 1);
    alice.release(&hers).await;
    let hint = within("the next one is let in", waiting).await.unwrap();
    assert!(matches!(hint, Some(Hint::Held(token)) if token > held), "{hint:?}");
}

/// After the sequence numbers wrap, the queue is ordered by the zxids of its nodes. A client that may not read a node
/// cannot get its zxid.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a Java compiler"]
async fn after_numbers_wrap_joining_behind_an_unreadable_node_is_denied() {
    let (server, url) = server_with_counter(i32::MAX - 1).await;
    let (all, alice, bare) = (open(&url).await, open(&as_alice(&url)).await, bare(&server.url()).await);
    let hers = claim("m", 1);
    let held = token(&alice.join_one(&hers).await);
    let error = all.try_join(&claim("m", 2)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
    assert_eq!(children(&bare, "/locks/m").await.len(), 1, "it stands in a line that it cannot see");
    alice.release(&hers).await;
    assert!(token(&all.join_one(&claim("m", 3)).await) > held);
}

#[tokio::test]
async fn inspecting_an_unreadable_lock_fails() {
    let fixture = Fixture::new();
    let create = CreateMode::Persistent.with_acls(Acls::anyone_all());
    bare(&fixture.url()).await.create(&fixture.chroot, b"", &create).await.unwrap();
    let _guard =
        client(&as_alice(&fixture.url()), 60 * SECOND).await.mutex("m").unwrap().lock().await.unwrap();
    let engine = open(&fixture.url()).await;
    for query in [Query { limit: 10, ..Query::default() }, Query::exactly(&Name::new("m").unwrap())] {
        let error = engine.inspect(query, None).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
        assert!(error.to_string().contains(&format!("`{}/m`", fixture.chroot)), "{error}");
    }
    assert_eq!(engine.names("other", 10).await, [""; 0]);
}
