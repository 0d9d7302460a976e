//! Bad input and keys that are not locks: the error messages, and that no key is changed.

use std::time::Duration;

use leasehold_core::{Client, Error, ErrorKind, IfFree, Outcome};
use leasehold_testkit::consul::Consul as Server;

use crate::support::*;

/// The error's text, with a placeholder for the server's address.
fn error_text(server: &Server, error: &Error) -> String {
    error.to_string().replace(&server.addr().to_string(), "SERVER")
}

#[tokio::test]
async fn a_non_lock_key_is_reported_and_left_unchanged() {
    let server = Server::start().unwrap();
    let client = client(&server.url(), LONG).await;
    let session = server.session(10).unwrap();
    let mut all = Vec::new();
    for put in ["/v1/kv/m/.lock".to_owned(), format!("/v1/kv/m/.lock?acquire={session}&flags=7")] {
        server.api("PUT", &put, "somebody's").unwrap().ok().unwrap();
        let read_key = || server.api("GET", "/v1/kv/m/.lock", "").unwrap().ok().unwrap();
        let before = read_key();
        for error in [
            client.mutex("m").unwrap().try_lock().await.if_free().map(drop).unwrap_err(),
            client.mutex("m").unwrap().lock().await.map(drop).unwrap_err(),
            client.semaphore("m", 3).unwrap().try_acquire().await.if_free().map(drop).unwrap_err(),
        ] {
            assert_eq!(
                (error.kind(), error.outcome()),
                (ErrorKind::Refused, Outcome::NotApplied),
                "{error:?}"
            );
            all.push(error_text(&server, &error));
        }
        assert_eq!(read_key(), before);
        assert_eq!(server.keys("m/").unwrap(), ["m/.lock"], "nothing of ours is left");
    }
    all.dedup();
    insta::assert_debug_snapshot!(all);
    server.api("DELETE", "/v1/kv/m/.lock", "").unwrap().ok().unwrap();
    // Other keys beside the lock key are ignored.
    for beside in ["m", "m/config", "m/.lock2", "m/.leasehold/config", "mm/.lock"] {
        server.api("PUT", &format!("/v1/kv/{beside}"), "somebody's").unwrap().ok().unwrap();
    }
    let held = client.mutex("m").unwrap().try_lock().await.expect("nobody holds it");
    held.release().await.unwrap();
    assert_eq!(server.ctl(["kv", "get", "m/.leasehold/config"]).unwrap(), "somebody's\n");
}

#[tokio::test]
async fn a_ttl_out_of_bounds_is_refused_with_the_bounds() {
    let server = Server::start().unwrap();
    let client = client(&server.url(), 30 * SECOND).await;
    let mut all = Vec::new();
    for ttl in [Duration::from_millis(9999), 25 * LONG] {
        let error = client.mutex("m").unwrap().ttl(ttl).lock().await.map(drop).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        all.push(error.to_string());
    }
    assert!(server.sessions().unwrap().is_empty(), "nothing was sent");
    for ttl in [SHORT, 24 * LONG] {
        let guard = client.mutex("m").unwrap().ttl(ttl).lock().await.unwrap();
        assert!(guard.is_valid());
        guard.release().await.unwrap();
    }
    // A server can be configured with a higher minimum TTL.
    let strict = Server::builder().option("session_ttl_min = \"20s\"").start().unwrap();
    let client = Client::builder(open(&strict.url()).await).ttl(30 * SECOND).spawn().unwrap();
    let error = client.mutex("m").unwrap().ttl(SHORT).lock().await.map(drop).unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::InvalidInput, Outcome::NotApplied), "{error:?}");
    all.push(error_text(&strict, &error));
    insta::assert_debug_snapshot!(all);
    assert!(client.mutex("m").unwrap().lock().await.unwrap().is_valid());
}

#[tokio::test]
async fn connecting_to_a_stopped_server_fails_as_unavailable() {
    let server = Server::start().unwrap();
    let (url, addr) = (server.url(), server.addr().to_string());
    drop(server);
    let error = try_open(&url).await.map(drop).unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::NotApplied));
    insta::assert_snapshot!(error.to_string().replace(&addr, "SERVER"));
}
