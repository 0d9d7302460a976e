//! ACL tokens that may read only some keys.

use std::time::Duration;

use leasehold_fence::consul::Locks;
use leasehold_testkit::consul::Consul;
use serde_json::json;

use crate::faults::assert_fails;

#[tokio::test]
async fn a_filtered_read_is_an_error() {
    let server = Consul::builder().tokens().start().unwrap();
    drop(leasehold_core::tls::provider().install_default());
    let url = format!("http://{}", server.addr());
    let client = |rules: &str| {
        let token = server.token(rules).unwrap().parse().unwrap();
        let headers = [(http::HeaderName::from_static("x-consul-token"), token)];
        reqwest::Client::builder().default_headers(headers.into_iter().collect()).build().unwrap()
    };
    for key in ["open/a", "secret/a"] {
        server.api("PUT", &format!("/v1/kv/{key}"), "value").unwrap();
    }
    let locks = leasehold::connect(&server.url()).ttl(Duration::from_secs(60)).await.unwrap();
    let guard = locks.mutex("job").unwrap().lock().await.unwrap();

    let rules = r#"key_prefix "job/" { policy = "read" } key_prefix "open/" { policy = "write" }"#;
    let mut entered = Locks::new().enter(&guard, client(rules), &url).await.unwrap();
    assert_eq!(entered.get("open/a").await.unwrap().unwrap(), b"value");
    assert_eq!(entered.get("open/none").await.unwrap(), None);
    assert_fails(entered.get("secret/a").await, "may not read `secret/a`");
    let read = |verb: &str, key: &str| json!({"KV": {"Verb": verb, "Key": key}});
    assert_eq!(entered.transact(&[read("get-tree", "open/")]).await.unwrap().len(), 1);
    assert_fails(entered.transact(&[read("get-tree", "secret/")]).await, "may not read `secret/`");
    let both = [read("get", "open/a"), read("get", "secret/a")];
    assert_fails(entered.transact(&both).await, "may not read `secret/a`");
    assert_fails(entered.set("open/a", vec![0; 600_000]).await, "too large");

    // A lock that cannot be seen is not reported as lost.
    let blind = client(r#"key_prefix "open/" { policy = "write" }"#);
    assert_fails(Locks::new().enter(&guard, blind, &url).await, "may not read `job/.lock`");
    let lock = locks.rwlock("shared").unwrap();
    let (_first, second) = (lock.read().await.unwrap(), lock.read().await.unwrap());
    let blind_to_queue = client(r#"key "shared/.lock" { policy = "write" }"#);
    assert_fails(
        Locks::new().enter(&second, blind_to_queue, &url).await,
        "may not read `shared/.leasehold/`",
    );

    guard.release().await.unwrap();
    assert!(entered.get("open/a").await.unwrap_err().is_refusal());
}
