//! The value of `Engine::setting`, which is stored once for each prefix.

use leasehold_core::{Engine, ErrorKind};
use leasehold_testkit::etcd::Etcd as Node;
use leasehold_testkit::setting::is_a_register_of_the_lock_space;

use crate::support::*;

#[tokio::test]
async fn each_prefix_has_one_setting_under_the_documented_role() {
    let node = Node::builder().password("secret").user("alice", "open", "lock/").start().unwrap();
    let url = format!("etcd://alice:open@{}?timeout=60s", node.addr());
    let (one, two) = (open(&url).await, open(&url).await);
    assert_eq!(one.setting(None).await.unwrap(), None);
    assert_eq!(node.keys("").unwrap(), [""; 0]);
    let apart = open(&format!("{}?timeout=60s&prefix=other/", node.url())).await;
    is_a_register_of_the_lock_space(&one, &two, &apart).await;
    assert_eq!(fields(&node, "other/%setting")("Lease"), "0");
    assert!(etcdctl_lock(&node, "lock/%setting", "true").wait().unwrap().success());

    node.ctl(["role", "revoke-permission", "alice", "--prefix=true", "lock/"]).unwrap();
    assert_eq!(one.setting(None).await.unwrap_err().kind(), ErrorKind::Denied);
}
