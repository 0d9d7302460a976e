//! Access control: users, passwords and certificates, and the error messages for clients that are refused.

use futures_util::future::join_all;
use leasehold_core::{Client, Engine, Error, ErrorKind, IfFree, Query};
use leasehold_testkit::etcd::Etcd as Node;
use leasehold_testkit::proxy::{Proxy, Rule, Way};

use crate::support::*;

fn error_text(node: &Node, error: &Error) -> String {
    format!("{}: {error}", error.kind())
        .replace(&node.addr().to_string(), "NODE")
        .replace(&node.folder().display().to_string(), "FOLDER")
}

/// Whether the client has read the server's version: it warns of it exactly as a client of a server without TLS or users does.
async fn knows_version(client: &Client) -> bool {
    let of_version = |warnings: &[String]| warnings.iter().find(|text| text.starts_with("in etcd ")).cloned();
    let plain = Node::start().unwrap();
    of_version(&client.info().warnings) == of_version(&open(&plain.url()).await.info().warnings)
}

async fn refused(node: &Node, url: &str) -> String {
    let error = try_open(url).await.map(drop).expect_err(url);
    error_text(node, &error)
}

#[tokio::test]
async fn users_and_passwords() {
    let node =
        Node::builder().password("secret").user("alice", "open", "lock/").user("bob", "open", "b/").start();
    let node = node.unwrap();
    let at = node.addr();
    let mut errors = Vec::new();
    for login in ["", "alice:wrong@", "nobody:open@", "bob:open@"] {
        errors.push(refused(&node, &format!("etcd://{login}{at}")).await);
    }
    insta::assert_debug_snapshot!(errors);
    assert!(!errors.concat().contains("open") && !errors.concat().contains("wrong"));
    let alice = client(&format!("etcd://alice:open@{at}"), 30 * SECOND).await;
    let bob = client(&format!("etcd://bob:open@{at}?prefix=b/"), 30 * SECOND).await;
    let guards =
        [alice.mutex("r").unwrap().lock().await.unwrap(), bob.mutex("r").unwrap().lock().await.unwrap()];
    assert_eq!(lock_keys(&node).len(), 2);
    assert!(knows_version(&alice).await);
    drop(guards);
    // If the server has authentication disabled, a URL with a password still works.
    let open = Node::start().unwrap();
    let client = client(&format!("etcd://any:thing@{}", open.addr()), 30 * SECOND).await;
    drop(client.mutex("r").unwrap().lock().await.unwrap());
}

#[tokio::test]
async fn etcdctl_variables_suffice_and_no_secret_is_printed() {
    let node = Node::builder().password("secret").user("alice", "hunter2", "lock/").start().unwrap();
    let (at, endpoint) = (node.addr(), format!("http://{}", node.addr()));
    let variables = [("ETCDCTL_ENDPOINTS", &*endpoint), ("ETCDCTL_USER", "alice:hunter2")];
    let engine = open_with("etcd://", &variables).await.unwrap();
    let client = Client::new(engine.clone()).unwrap();
    let _guard = client.mutex("r").unwrap().lock().await.unwrap();
    assert_eq!(lock_keys(&node).len(), 1);
    let printed = format!("{engine:?}");
    assert!(printed.contains(&format!("Member {{ address: \"{at}\", .. }}")), "{printed}");
    assert!(!printed.contains("hunter2"), "{printed}");

    let other = [("ETCDCTL_ENDPOINTS", "other.invalid"), ("ETCDCTL_USER", "bob:wrong")];
    let engine = open_with(&format!("etcd://alice:hunter2@{at}"), &other).await.unwrap();
    assert!(engine.info().warnings.iter().any(|warning| warning.contains("ETCDCTL_ENDPOINTS")));
}

#[tokio::test]
async fn tls_modes_and_certificates_from_the_environment() {
    let node = Node::builder().tls().start().unwrap();
    let at = node.addr();
    let [ca, cert, key] =
        ["ca.pem", "client.pem", "client.key"].map(|file| node.folder().join(file).display().to_string());
    let files = [("ETCDCTL_CERT", &*cert), ("ETCDCTL_KEY", &*key), ("ETCDCTL_CACERT", &*ca)];
    open_with(&format!("etcd://https://{at}"), &files).await.unwrap();

    // Neither this CA nor one of the system has signed the server's certificate.
    let wrong = [files[0], files[1], ("ETCDCTL_CACERT", &*cert)];
    let error = open_with(&format!("etcds://{at}"), &wrong).await.unwrap_err();
    assert!(error.to_string().contains("`ca=FILE`") && error.to_string().contains("no-verify"), "{error}");
    let engine = open_with(&format!("etcds://{at}?sslmode=no-verify"), &wrong).await.unwrap();
    assert!(engine.info().warnings.iter().any(|warning| warning.contains("not verified")));
}

#[tokio::test]
async fn a_client_logs_in_when_authentication_is_enabled_later() {
    let node = Node::start().unwrap();
    let client = client(&format!("etcd://root:secret@{}", node.addr()), 30 * SECOND).await;
    let guard = client.mutex("r").unwrap().lock().await.unwrap();
    node.ctl(["user", "add", "root:secret"]).unwrap();
    node.ctl(["auth", "enable"]).unwrap();
    drop(client.mutex("s").unwrap().lock().await.unwrap());
    guard.release().await.unwrap();
}

#[tokio::test]
async fn concurrent_requests_share_one_login() {
    let node = Node::start().unwrap();
    let engine = open(&format!("etcd://root:secret@{}", node.addr())).await;
    node.ctl(["user", "add", "root:secret"]).unwrap();
    node.ctl(["auth", "enable"]).unwrap();
    let logins = || node.metric("grpc_server_started_total", "grpc_method=\"Authenticate\"").unwrap();
    let before = logins();
    join_all((0..50).map(|_| claim_count(&engine, "r"))).await;
    assert_eq!(logins() - before, 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_password_causes_few_logins_and_loses_no_lock() {
    let node = Node::builder().password("secret").user("alice", "open", "lock/").start().unwrap();
    let client = client(&format!("etcd://alice:open@{}", node.addr()), 5 * SECOND).await;
    let guard = client.mutex("a").unwrap().lock().await.unwrap();
    let logins = || node.metric("grpc_server_started_total", "grpc_method=\"Authenticate\"").unwrap();
    node.ctl(["user", "delete", "alice"]).unwrap();
    node.ctl(["user", "add", "alice:other"]).unwrap();
    let before = logins();
    let looks = (0..100).map(|_| client.inspect(Query { limit: 1, ..Query::default() }));
    for refused in join_all(looks).await {
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::Denied);
    }
    assert!(logins() - before < 10.0);
    let deadline = guard.deadline();
    within("it is renewed", guard.renewed(deadline)).await;
    assert!(guard.is_valid());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unanswered_login_times_out() {
    let node = Node::start().unwrap();
    let proxy = Proxy::before(node.addr(), 1).unwrap();
    let engine = open(&format!("etcd://root:secret@{}?timeout=1s", proxy.addr())).await;
    node.ctl(["user", "add", "root:secret"]).unwrap();
    node.ctl(["auth", "enable"]).unwrap();
    let asked = || node.metric("grpc_server_handled_total", "grpc_method=\"Range\"").unwrap();
    let before = asked();
    proxy.hold_way(Way::ToClient);
    let looking = engine.inspect(Query::default(), None);
    let looking = tokio::spawn(looking);
    until("it has asked", async || asked() > before).await;
    proxy.drop_way(Way::ToServer);
    proxy.set(Way::ToClient, Rule::default());
    let error = within("it is given up", looking).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("no answer within 1s"), "{error}");
}

#[tokio::test]
async fn a_member_with_an_untrusted_certificate_is_skipped() {
    let [other, node] = [(); 2].map(|()| Node::builder().tls().start().unwrap());
    let at = node.addr().to_string();
    let client = client(&node.url().replacen(&at, &format!("{},{at}", other.addr()), 1), 30 * SECOND).await;
    client.mutex("r").unwrap().lock().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_revoked_permission_fails_locking_as_denied() {
    let node = Node::builder().password("secret").user("alice", "open", "lock/").start().unwrap();
    let client = client(&format!("etcd://alice:open@{}", node.addr()), 30 * SECOND).await;
    let guard = client.mutex("a").unwrap().lock().await.unwrap();
    node.ctl(["role", "revoke-permission", "alice", "--prefix=true", "lock/"]).unwrap();
    let error = client.mutex("b").unwrap().lock().await.map(drop).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Denied);
    insta::assert_snapshot!(error_text(&node, &error));
    node.ctl(["role", "grant-permission", "alice", "--prefix=true", "readwrite", "lock/"]).unwrap();
    drop(client.mutex("b").unwrap().lock().await.unwrap());
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_login_that_has_expired_is_renewed() {
    // Authentication tokens expire after one second, and heartbeats are sent every two seconds.
    let node = Node::builder()
        .password("secret")
        .user("alice", "open", "lock/")
        .option("auth-token-ttl", "1")
        .start()
        .unwrap();
    let url = format!("etcd://alice:open@{}", node.addr());
    let (holder, waiter) = (client(&url, 6 * SECOND).await, client(&url, 6 * SECOND).await);
    let guard = holder.mutex("r").unwrap().lock().await.unwrap();
    let waiting = tokio::spawn({
        let mutex = waiter.mutex("r").unwrap();
        async move { mutex.lock().await.unwrap() }
    });
    for _ in 0..3 {
        within("the hold is renewed", guard.renewed(guard.deadline())).await;
    }
    assert!(guard.is_valid() && !waiting.is_finished());
    // A restart invalidates all authentication tokens.
    node.kill().unwrap();
    node.restart().unwrap();
    within("the hold is renewed", guard.renewed(guard.deadline())).await;
    guard.release().await.unwrap();
    drop(within("the waiter holds", waiting).await.unwrap());
}

#[tokio::test]
async fn certificates() {
    let node = Node::builder().tls().start().unwrap();
    let client = client(&node.url(), 30 * SECOND).await;
    assert!(knows_version(&client).await);
    let guard = client.mutex("r").unwrap().lock().await.unwrap();
    assert!(client.mutex("r").unwrap().try_lock().await.if_free().unwrap().is_none());
    guard.release().await.unwrap();
    until("nothing is left", async || lock_keys(&node).is_empty()).await;
    let (at, folder) = (node.addr(), node.folder().display());
    let mut errors = Vec::new();
    for url in [
        format!("etcd://{at}"),
        format!("etcds://{at}"),
        format!("etcds://{at}?ca={folder}/none.pem"),
        format!("etcds://{at}?ca={folder}/ca.pem&cert={folder}/client.key&key={folder}/client.pem"),
    ] {
        // A server that expects TLS may end a plain connection in either of two ways, so normalize the message.
        let ended = refused(&node, &url).await;
        errors.push(ended.replace("connection reset", "stream closed because of a broken pipe"));
    }
    // The client finishes its handshake before the server checks the client certificate, so the server's alert races
    // with the connection's close. In both cases the error must mention the missing certificate.
    let missing = refused(&node, &format!("etcds://{at}?ca={folder}/ca.pem")).await;
    assert!(missing.contains("name one with `cert=` and `key=`"), "{missing}");
    let plain = Node::start().unwrap();
    let ended = refused(&plain, &format!("etcds://{}", plain.addr())).await;
    // A server without TLS may also end the connection in either of two ways.
    errors.push(ended.replace("Connection reset by peer (os error 104)", "tls handshake eof"));
    insta::assert_debug_snapshot!(errors);
}
