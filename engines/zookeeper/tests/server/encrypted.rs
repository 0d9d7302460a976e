//! TLS with server and client certificates. These tests need the feature `tls`.

use leasehold_core::Error;
use leasehold_core::claim::Manner;
use leasehold_testkit::zookeeper::ZooKeeper as Server;

use crate::common::*;

/// The error's kind and message, with placeholders for the parts that differ between runs.
fn message(server: &Server, error: &Error) -> String {
    format!("{}: {error}", error.kind())
        .replace(&server.tls_addr(), "SERVER")
        .replace(&server.addr().to_string(), "SERVER")
        .replace(&server.folder().display().to_string(), "FOLDER")
}

#[tokio::test]
async fn tls_clients_share_locks_and_reconnect() {
    let server = Server::builder().tls().start().unwrap();
    let (one, other) = (open(&server.tls_url()).await, open_without_timers(&server.tls_url()).await);
    let (first, second) = (claim("m", 1), claim("m", 2));
    let held = token(&one.join_one(&first).await);
    assert_eq!(ahead(&other.join_one(&second).await), 1);
    // A client without TLS sees the same locks.
    let plain = open_without_timers(&server.url()).await;
    assert_eq!(ahead(&plain.join_one(&claim("m", 3)).await), 2);
    one.release(&first).await;
    assert!(token(&other.look(&second).await) > held);
    // After the server restarts, the client reconnects with TLS.
    server.kill().unwrap();
    server.restart().unwrap();
    let release = async { while other.try_leave(&second.key(), Manner::Release).await.is_err() {} };
    within("the session goes on", release).await;
    let next = async { while plain.try_refresh(&claim("m", 3), 10 * SECOND).await.is_err() {} };
    within("so does the next one", next).await;
    assert!(token(&plain.look(&claim("m", 3)).await) > held);
}

#[tokio::test]
async fn a_missing_or_wrong_certificate_is_explained() {
    let server = Server::builder().tls().start().unwrap();
    let (tls, folder) = (server.tls_addr(), server.folder().display());
    let ca = format!("ca={folder}/ca.pem");
    let mut all = Vec::new();
    for url in [
        format!("zookeeper://{tls}?timeout=2s"),
        format!("zookeeper://{tls}?tls=true&{ca}&timeout=2s"),
        format!("zookeeper://{tls}?tls=true&ca={folder}/client.pem&timeout=2s"),
        format!("zookeeper://{}?tls=true&{ca}&timeout=2s", server.addr()),
        format!("zookeeper://{tls}?tls=true&ca={folder}/none.pem"),
        format!("zookeeper://{tls}?tls=true&ca={folder}/client.key"),
        format!("zookeeper://{tls}?tls=true&{ca}&cert={folder}/client.key&key={folder}/client.pem"),
        format!("zookeeper://{tls}?tls=true&{ca}&cert={folder}/client.pem&key={folder}/server.key"),
    ] {
        let error = within("it is refused", try_open(&url)).await.map(drop).expect_err(&url);
        all.push(message(&server, &error));
    }
    insta::assert_debug_snapshot!(all);
    assert!(try_open(&server.tls_url()).await.is_ok());
}

#[tokio::test]
async fn a_reconnection_uses_the_current_files() {
    let server = Server::builder().tls().start().unwrap();
    let (ca, copy) = (server.folder().join("ca.pem"), server.folder().join("copy.pem"));
    std::fs::copy(&ca, &copy).unwrap();
    let engine = open(&format!("{}&timeout=10s", server.tls_url().replace("ca.pem", "copy.pem"))).await;
    let leave = async || engine.try_leave(&claim("m", 1).key(), Manner::Release).await.map(drop);
    token(&engine.join_one(&claim("m", 1)).await);
    server.kill().unwrap();
    std::fs::copy(server.folder().join("client.pem"), &copy).unwrap();
    // This request takes much longer to time out than the engine needs to notice the changed file.
    leave().await.unwrap_err();
    server.restart().unwrap();
    let refusal = async { while !leave().await.unwrap_err().to_string().contains("CA is unknown") {} };
    within("the server is no longer trusted", refusal).await;
    std::fs::copy(&ca, &copy).unwrap();
    within("it is trusted again", async { while leave().await.is_err() {} }).await;
}
