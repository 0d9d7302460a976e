//! The lock space's setting.

use leasehold_core::Engine;
use leasehold_core::engine::{SETTING_BYTES_MAX, Swap};

use crate::common::*;

async fn swap(engine: &impl Engine, expected: Option<&str>, new: &str) -> String {
    let change = Swap { expected: expected.map(Into::into), new: new.into() };
    engine.setting(Some(change)).await.unwrap().unwrap()
}

/// Races two engines for the first value, and returns the last one stored.
async fn compare_and_set(one: &impl Engine, two: &impl Engine) -> String {
    assert_eq!(one.setting(None).await.unwrap(), None);
    let absent = Swap { expected: Some("a".into()), new: "b".into() };
    assert_eq!(one.setting(Some(absent)).await.unwrap(), None);
    let (first, second) = tokio::join!(swap(one, None, "a"), swap(two, None, "b"));
    assert_eq!(first, second);
    for other in [format!("{first} "), first.to_uppercase()] {
        assert_eq!(swap(two, Some(&other), "c").await, first);
    }
    let longest = "'\\\"\n🔒".repeat(SETTING_BYTES_MAX / 8);
    assert_eq!(swap(two, Some(&first), &longest).await, longest);
    assert_eq!(one.setting(None).await.unwrap().as_ref(), Some(&longest));
    assert_eq!(listed(one, 1).await, [""; 0]);
    longest
}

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
