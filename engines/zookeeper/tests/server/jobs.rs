//! Job records.

use leasehold_core::{Engine, ErrorKind, Name, Query};
use leasehold_testkit::jobs::{belong_to_the_lock_space, create};
use leasehold_testkit::zookeeper::ZooKeeper as Server;

use crate::common::*;
use crate::support::{Fixture, url};

#[tokio::test]
async fn each_chroot_has_its_records() {
    // On a shared server, `examine` would find the other tests' locks.
    let server = Server::start().unwrap();
    belong_to_the_lock_space(&open(&url(&server, "")).await, &open(&url(&server, "/other")).await).await;
}

#[tokio::test]
async fn users_that_share_a_chroot_have_their_own_jobs() {
    let fixture = Fixture::new();
    let (alice, other) =
        (open(&fixture.url().replace("://", "://alice:sesame@")).await, open(&fixture.url()).await);
    create(&other, "first", "ran").await;
    create(&alice, "private", "ran").await;
    create(&other, "second", "ran").await;
    let store = other.jobs().unwrap();
    assert_eq!(store.read(&Name::new("private").unwrap()).await.unwrap_err().kind(), ErrorKind::Denied);
    assert_eq!(
        store.list(&Query { limit: 10, ..Query::default() }, None).await.unwrap_err().kind(),
        ErrorKind::Denied
    );
}
