//! The setting of a lock space.

use leasehold_core::{Engine, ErrorKind};
use leasehold_testkit::setting::{is_a_register_of_the_lock_space, swap};
use zookeeper_client::Acls;

use crate::common::*;
use crate::support::{Fixture, url};

#[tokio::test]
async fn each_chroot_has_one_setting() {
    let fixture = Fixture::new();
    let under = |chroot: &str| url(&fixture.server, &format!("{}/{chroot}", fixture.chroot));
    let (one, two, apart) = (open(&under("a")).await, open(&under("a")).await, open(&under("b")).await);
    assert_eq!(one.setting(None).await.unwrap(), None);
    assert_eq!(bare(&fixture.url()).await.check_stat(&fixture.chroot).await.unwrap(), None);
    is_a_register_of_the_lock_space(&one, &two, &apart).await;
}

#[tokio::test]
async fn other_users_read_the_setting_and_cannot_change_it() {
    let fixture = Fixture::new();
    let (alice, other) =
        (open(&fixture.url().replace("://", "://alice:sesame@")).await, open(&fixture.url()).await);
    alice.setting(swap(None, "v")).await.unwrap();
    assert_eq!(other.setting(None).await.unwrap().as_deref(), Some("v"));
    assert_eq!(other.setting(swap(Some("v"), "w")).await.unwrap_err().kind(), ErrorKind::Denied);

    let admin = bare(&fixture.url()).await;
    admin.auth("digest", b"alice:sesame").await.unwrap();
    admin.set_acl(&format!("{}/%setting", fixture.chroot), &Acls::creator_all(), None).await.unwrap();
    assert_eq!(other.setting(None).await.unwrap_err().kind(), ErrorKind::Denied);
}
