//! Consul omits the keys that a token may not read from its answers, without an error. That must not make a lock look free.

use leasehold_core::kit::ordered::Store;
use leasehold_core::{Engine, Error, ErrorKind, Name, Query, Result};
use leasehold_testkit::consul::Consul as Server;

use crate::support::*;

const SESSIONS: &str = r#"session_prefix "" { policy = "write" } node "leasehold" { policy = "write" }"#;

fn url(server: &Server, rules: &str) -> String {
    format!("consul://:{}@{}", server.token(rules).unwrap(), server.addr())
}

async fn names(engine: &impl Engine, query: Query) -> Result<Vec<String>> {
    Ok(engine.inspect(query, None).await?.queues.iter().map(|queue| queue.name.to_string()).collect())
}

async fn show(engine: &impl Engine, name: &str) -> Result<Vec<String>> {
    names(engine, Query::exactly(&Name::new(name).unwrap())).await
}

async fn list(engine: &impl Engine, prefix: &str) -> Result<Vec<String>> {
    names(engine, Query { prefix: prefix.to_owned(), after: None, limit: 100 }).await
}

#[track_caller]
fn assert_denied(error: &Error, words: &[&str]) {
    assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
    assert!(words.iter().all(|words| error.to_string().contains(words)), "{error}");
}

#[tokio::test]
async fn inspection_is_complete_or_an_error() {
    let server = Server::builder().tokens().start().unwrap();
    let holder = open(&server.url()).await;
    holder.join_all(&[claim("a/job", 1), claim("b/job", 2)]).await;

    let anonymous = open(&format!("consul://{}", server.addr())).await;
    for answer in
        [show(&anonymous, "a/job").await, show(&anonymous, "free").await, list(&anonymous, "").await]
    {
        assert_denied(&answer.unwrap_err(), &["has no `token=`", "`read`"]);
    }

    let part = open(&url(&server, r#"key_prefix "a/" { policy = "read" }"#)).await;
    assert_denied(&list(&part, "").await.unwrap_err(), &["configured ACL token", r#"key_prefix """#]);
    assert_denied(&show(&part, "b/job").await.unwrap_err(), &["`read`", "b/job"]);
    assert_eq!(list(&part, "a/").await.unwrap(), ["a/job"]);
    assert_eq!(show(&part, "a/job").await.unwrap(), ["a/job"]);
    assert!(show(&part, "a/free").await.unwrap().is_empty());

    let no_queue = open(&url(&server, r#"key "a/job/.lock" { policy = "write" }"#)).await;
    assert_denied(&show(&no_queue, "a/job").await.unwrap_err(), &["`read`", "a/job/.leasehold/"]);

    let rules = r#"key_prefix "" { policy = "write" } key_prefix "b/" { policy = "deny" }"#;
    let exception = open(&url(&server, rules)).await;
    assert_denied(&list(&exception, "").await.unwrap_err(), &["configured ACL token", "narrower"]);
    assert_eq!(list(&exception, "a/").await.unwrap(), ["a/job"]);

    let reader = open(&url(&server, r#"key_prefix "" { policy = "read" }"#)).await;
    assert_eq!(list(&reader, "").await.unwrap(), ["a/job", "b/job"]);
}

#[tokio::test]
async fn locking_is_denied_without_access_to_the_queue() {
    let server = Server::builder().tokens().start().unwrap();
    let readers = open(&format!("{}?lock_delay=60s", server.url())).await;
    readers.join_all(&[share("m", 1, (1, 9)), share("m", 2, (1, 9))]).await;
    // Simulate the crash of the first reader, which owns the lock key. The second reader still holds.
    server.api("DELETE", "/v1/kv/m/.lock", "").unwrap().ok().unwrap();
    let blind = open(&url(&server, &format!(r#"key "m/.lock" {{ policy = "write" }} {SESSIONS}"#))).await;
    assert_denied(&blind.try_join(&share("m", 3, (9, 9))).await.unwrap_err(), &["token"]);
}

#[tokio::test]
async fn revoked_permissions_are_reported_as_denied_not_as_loss() {
    let server = Server::builder().tokens().start().unwrap();
    let engine = open(&url(&server, &format!(r#"key_prefix "" {{ policy = "write" }} {SESSIONS}"#))).await;
    let (store, claim) = (engine.store(), claim("m", 1));
    let session = store.open(LONG).await.unwrap().id;
    store.enter(&session, &claim).await.unwrap();
    let policies = server.api("GET", "/v1/acl/policies", "").unwrap().ok().unwrap();
    let policies: Vec<serde_json::Value> = serde_json::from_str(&policies).unwrap();
    let policy = policies.iter().find(|policy| policy["Name"] != "global-management").unwrap();
    let path = format!("/v1/acl/policy/{}", policy["ID"].as_str().unwrap());
    server.api("DELETE", &path, "").unwrap().ok().unwrap();
    assert_denied(&store.owned(&session).await.unwrap_err(), &["`read`", "m/.lock"]);
    assert_denied(&store.line(&claim.name).await.unwrap_err(), &["`read`"]);
    assert_denied(&store.beat(&session).await.unwrap_err(), &["Permission denied"]);
}
