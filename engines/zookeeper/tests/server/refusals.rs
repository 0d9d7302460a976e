//! Refused requests, and error messages that give the cause and the remedy.

use leasehold_core::{Client, ErrorKind};
use leasehold_testkit::zookeeper::ZooKeeper as Server;
use std::time::Duration;
use zookeeper_client::{Acl, Acls, AuthId, CreateMode, Permission};

use crate::common::*;
use crate::support::{self, Fixture};

/// The error's message, with a placeholder for the chroot, which differs between runs.
fn message(error: &leasehold_core::Error, fixture: &Fixture) -> String {
    error.to_string().replace(&fixture.chroot, "/CHROOT")
}

#[tokio::test]
async fn a_non_lock_node_is_refused_and_left_unchanged() {
    let fixture = Fixture::new();
    let (engine, bare) = (open(&fixture.url()).await, bare(&fixture.url()).await);
    let open_to_all = Acls::anyone_all();
    let (node, ephemeral) =
        (CreateMode::Persistent.with_acls(open_to_all), CreateMode::Ephemeral.with_acls(open_to_all));
    let path = |rest: &str| format!("{}{rest}", fixture.chroot);
    for (at, data) in [("", ""), ("/data", "x=1"), ("/tree", ""), ("/tree/brokers", "")] {
        bare.create(&path(at), data.as_bytes(), &node).await.unwrap();
    }
    bare.create(&path("/alive"), b"", &ephemeral).await.unwrap();
    let mut all = Vec::new();
    for (id, name) in (1..).zip(["data", "tree", "alive"]) {
        let before = bare.check_stat(&path(&format!("/{name}"))).await.unwrap();
        let error = engine.try_join(&claim(name, id)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Refused);
        assert_eq!(bare.check_stat(&path(&format!("/{name}"))).await.unwrap(), before, "{name} was touched");
        all.push(message(&error, &fixture));
    }
    insta::assert_debug_snapshot!(all);
    assert_eq!(engine.names("", 10).await, [""; 0]);
}

#[tokio::test]
async fn a_node_that_replaced_a_cached_lock_is_refused() {
    let server = support::start();
    let (engine, bare) = (open(&support::url(&server, "")).await, bare(&server.url()).await);
    for id in 1..=3 {
        token(&engine.join_one(&claim("m", id)).await);
        engine.release(&claim("m", id)).await;
    }
    within("the lock's node goes by itself", async {
        while bare.check_stat("/m").await.unwrap().is_some() {
            pause().await;
        }
    })
    .await;
    bare.create("/m", b"x=1", &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.unwrap();
    let before = bare.check_stat("/m").await.unwrap();
    // The server sends watch events before later replies, so after this request the engine knows that the node has
    // changed.
    assert_eq!(engine.names("", 10).await, [""; 0]);
    let error = engine.try_join(&claim("m", 4)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
    assert_eq!(bare.check_stat("/m").await.unwrap(), before, "it was touched");
}

#[tokio::test]
async fn a_denied_join_names_the_missing_permissions() {
    let fixture = Fixture::new();
    let bare = bare(&fixture.url()).await;
    bare.create(&fixture.chroot, b"", &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.unwrap();
    let read_only = [Acl::new(Permission::READ, AuthId::anyone())];
    let forbidden = format!("{}/forbidden", fixture.chroot);
    bare.create(&forbidden, b"", &CreateMode::Persistent.with_acls(Acls::new(&read_only))).await.unwrap();
    let engine = open(&fixture.url()).await;
    let error = engine.try_join(&claim("forbidden", 1)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Denied);
    let mut all = vec![message(&error, &fixture)];

    let login = |login: &str| fixture.url().replace("://", &format!("://{login}@"));
    let alice = open(&login("alice:sesame")).await;
    assert!(!format!("{alice:?}").contains("sesame"), "passwords are not printed");
    let mine = claim("hers", 2);
    token(&alice.join_one(&mine).await);
    for (id, other) in (3..).zip([fixture.url(), login("alice:sesamo"), login("bob:sesame")]) {
        let error = open(&other).await.try_join(&claim("hers", id)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Denied);
        assert!(!format!("{error:?}").contains("sesamo"), "passwords are not printed");
        all.push(message(&error, &fixture));
    }
    all.dedup();
    insta::assert_debug_snapshot!(all);
    alice.release(&mine).await;
}

#[tokio::test]
async fn a_denied_chroot_creation_names_the_node_that_denies_it() {
    let fixture = Fixture::new();
    let user = |login: &str, below: &str| {
        let url = support::url(&fixture.server, &format!("{}{below}", fixture.chroot));
        url.replace("://", &format!("://{login}@"))
    };
    let alice = open(&user("alice:sesame", "/alice")).await;
    token(&alice.join_one(&claim("m", 1)).await);
    let mut all = Vec::new();
    for below in ["/bob/jobs", "/bob", ""] {
        let error = open(&user("bob:poppy", below)).await.try_join(&claim("m", 2)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Denied);
        all.push(message(&error, &fixture));
    }
    insta::assert_debug_snapshot!(all);

    // Alice owns the parent node, so use her login to create a node for Bob.
    let bare = bare(&fixture.url()).await;
    for login in ["alice:sesame", "bob:poppy"] {
        bare.auth("digest", login.as_bytes()).await.unwrap();
    }
    let his = format!("{}/bob", fixture.chroot);
    bare.create(&his, b"", &CreateMode::Persistent.with_acls(Acls::creator_all())).await.unwrap();
    token(&open(&user("bob:poppy", "/bob/jobs")).await.join_one(&claim("m", 3)).await);
}

#[tokio::test]
async fn enforced_authentication_refuses_a_client_without_a_login() {
    let server = Server::builder()
        .property("zookeeper.enforce.auth.enabled", "true")
        .property("zookeeper.enforce.auth.schemes", "digest")
        .start()
        .unwrap();
    let error = try_open(&server.url()).await.unwrap_err();
    let all = error.to_string().replace(&server.addr().to_string(), "SERVER");
    insta::assert_snapshot!(all);
    let engine = open(&server.url().replace("://", "://alice:sesame@")).await;
    token(&engine.join_one(&claim("m", 1)).await);
}

#[tokio::test]
async fn connecting_to_a_dead_server_times_out_as_unavailable() {
    let server = support::start();
    let url = format!("{}?timeout=500ms", server.url());
    server.kill().unwrap();
    let error = within("it is given up", try_open(&url)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    insta::assert_snapshot!(error.to_string().replace(&server.addr().to_string(), "SERVER"));
}

#[tokio::test]
async fn ttls_outside_the_session_timeout_bounds_are_refused() {
    let server = Server::start().unwrap();
    let client = Client::builder(open(&server.url()).await).ttl(3 * SECOND).spawn().unwrap();
    let mut all = Vec::new();
    for ttl in [Duration::from_millis(900), 11 * SECOND] {
        let error = client.mutex("m").unwrap().ttl(ttl).lock().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        all.push(error.to_string());
    }
    insta::assert_debug_snapshot!(all);
    for ttl in [SECOND, 10 * SECOND] {
        assert!(client.mutex("m").unwrap().ttl(ttl).lock().await.unwrap().is_valid());
    }
    let short = Server::builder().option("maxSessionTimeout", "1500").start().unwrap();
    let error = try_open(&format!("{}?tick=1s", short.url())).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    insta::assert_snapshot!(error);
}

#[cfg(not(feature = "tls"))]
#[tokio::test]
async fn a_build_without_encryption_says_so() {
    let error = try_open("zookeeper://localhost?tls=true&ca=ca.pem").await.unwrap_err();
    insta::assert_snapshot!(error);
}
