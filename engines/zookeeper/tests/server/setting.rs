//! The setting of a lock space.

use leasehold_core::{Engine, ErrorKind};
use leasehold_testkit::setting::{is_a_register_of_the_lock_space, swap};
use zookeeper_client::Acls;

use crate::common::*;
use crate::support::{Place, url};

#[tokio::test]
async fn each_chroot_has_one_setting() {
    let place = Place::new();
    let under = |chroot: &str| url(&place.server, &format!("{}/{chroot}", place.chroot));
    let (one, two, apart) = (open(&under("a")).await, open(&under("a")).await, open(&under("b")).await);
    assert_eq!(one.setting(None).await.unwrap(), None);
    assert_eq!(bare(&place.url()).await.check_stat(&place.chroot).await.unwrap(), None);
    is_a_register_of_the_lock_space(&one, &two, &apart).await;
}

#[tokio::test]
async fn other_users_read_the_setting_and_cannot_change_it() {
    let place = Place::new();
    let (alice, other) =
        (open(&place.url().replace("://", "://alice:sesame@")).await, open(&place.url()).await);
    alice.setting(swap(None, "v")).await.unwrap();
    assert_eq!(other.setting(None).await.unwrap().as_deref(), Some("v"));
    assert_eq!(other.setting(swap(Some("v"), "w")).await.unwrap_err().kind(), ErrorKind::Denied);

    let admin = bare(&place.url()).await;
    admin.auth("digest", b"alice:sesame").await.unwrap();
    admin.set_acl(&format!("{}/%setting", place.chroot), &Acls::creator_all(), None).await.unwrap();
    assert_eq!(other.setting(None).await.unwrap_err().kind(), ErrorKind::Denied);
}
