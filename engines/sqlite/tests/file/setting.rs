//! The lock space's setting.

use leasehold_core::Engine;
use leasehold_testkit::setting::compare_and_set;

use crate::common::*;

#[tokio::test]
async fn the_setting_survives_a_restart_and_a_read_creates_nothing() {
    let mut rig = Rig::new();
    let (one, two) = (rig.open().await, rig.open().await);
    one.setting(None).await.unwrap();
    let db = rusqlite::Connection::open(rig.path()).unwrap();
    db.prepare("SELECT * FROM setting").unwrap_err();
    let value = compare_and_set(&one, &two).await;
    token(&one.join_one(claim("m", 1)).await);
    drop((one, two));
    rig.reboot("boot-2", std::time::Duration::from_secs(60));
    let engine = rig.open().await;
    assert_eq!(engine.setting(None).await.unwrap(), Some(value));
    db.execute_batch("ALTER TABLE setting RENAME value TO other").unwrap();
    engine.setting(None).await.unwrap_err();
}
