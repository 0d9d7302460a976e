//! The value of `Engine::setting`, which is stored once for each prefix.

use leasehold_core::{Engine, ErrorKind};
use leasehold_testkit::consul::Consul as Server;
use leasehold_testkit::requests::listed;
use leasehold_testkit::setting::is_a_register_of_the_lock_space;

use crate::support::*;

#[tokio::test]
async fn each_prefix_has_one_setting_under_the_documented_policy() {
    let server = Server::builder().tokens().start().unwrap();
    let url = |token: &str| format!("consul://:{token}@{}?timeout=60s&prefix=locks/", server.addr());
    let secret = server.token(documented_policy()).unwrap();
    let (one, two) = (open(&url(&secret)).await, open(&url(&secret)).await);
    assert_eq!(one.setting(None).await.unwrap(), None);
    assert_eq!(server.keys("").unwrap(), [""; 0]);
    let no_prefix = open(&format!("{}?timeout=60s", server.url())).await;
    is_a_register_of_the_lock_space(&one, &two, &no_prefix).await;
    // For the client without a prefix, the key `locks/.leasehold/setting` lies in the queue of the lock `locks`. It
    // must not count as a claim.
    assert_eq!(listed(&no_prefix, 10).await, [""; 0]);
    token(&no_prefix.join_one(&claim("locks", 1)).await);

    let blind = open(&url(&server.token(r#"key_prefix "other/" { policy = "write" }"#).unwrap())).await;
    assert_eq!(blind.setting(None).await.unwrap_err().kind(), ErrorKind::Denied);
}
