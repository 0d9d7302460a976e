//! Job records.

use leasehold_testkit::etcd::Etcd as Node;
use leasehold_testkit::jobs::belong_to_the_lock_space;

use crate::support::*;

#[tokio::test]
async fn each_prefix_has_its_records_under_the_documented_role() {
    let node = Node::builder().password("secret").user("alice", "open", "lock/").start().unwrap();
    let one = open(&format!("etcd://alice:open@{}?timeout=60s", node.addr())).await;
    let no_prefix = open(&format!("{}?timeout=60s&prefix=", node.url())).await;
    belong_to_the_lock_space(&one, &no_prefix).await;
    assert_eq!(fields(&node, "%job/a")("Lease"), "0");
    assert!(etcdctl_lock(&node, "lock/a", "true").wait().unwrap().success());
}
