//! Job records.

use leasehold_core::engine::Durability;
use leasehold_core::{Engine, ErrorKind, Query};
use leasehold_testkit::consul::Consul as Server;
use leasehold_testkit::jobs::{belong_to_the_lock_space, warning};

use crate::support::*;

#[tokio::test]
async fn each_prefix_has_its_records_under_the_documented_policy() {
    let server = Server::builder().tokens().start().unwrap();
    let url = |policy: &str| {
        format!("consul://:{}@{}?timeout=60s&prefix=locks/", server.token(policy).unwrap(), server.addr())
    };
    let no_prefix = open(&format!("{}?timeout=60s", server.url())).await;
    belong_to_the_lock_space(&open(&url(documented_policy())).await, &no_prefix).await;
    assert_eq!(warning(&no_prefix).await.is_some(), no_prefix.info().durability == Durability::Volatile);

    let blind = open(&url(r#"key_prefix "other/" { policy = "write" }"#)).await.jobs().unwrap();
    assert_eq!(
        blind.list(&Query { limit: 1, ..Query::default() }, None).await.unwrap_err().kind(),
        ErrorKind::Denied
    );
}
