//! `examine` on files that are misconfigured on purpose.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use leasehold_core::Engine;
use leasehold_core::engine::Swap;
use leasehold_core::examine::Severity;
use leasehold_testkit::findings::assert_finds;

use crate::common::*;

#[tokio::test]
async fn each_misconfiguration_is_found_after_opening() {
    let rig = Rig::new();
    let engine = rig.open().await;
    assert_finds(&engine, &[]).await;
    fs::hard_link(rig.path(), rig.dir.path().join("other.db")).unwrap();
    fs::set_permissions(rig.dir.path(), fs::Permissions::from_mode(0o1777)).unwrap();
    fs::File::options()
        .write(true)
        .open(rig.dir.path().join("locks.db-wal"))
        .unwrap()
        .set_len(300 << 20)
        .unwrap();
    rig.clock.set_wall(WALL - 3_600_000_000);
    let expected = [
        ("lock-space", Severity::Unsafe, "2 hard links"),
        ("rights", Severity::Warning, "sticky bit"),
        ("compaction", Severity::Warning, "300 MiB"),
        ("clock", Severity::Warning, "3600 s ahead"),
    ];
    assert_finds(&engine, &expected).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn examine_warns_of_a_token_offset_stored_in_memory() {
    let rig = Rig { dir: tempfile::tempdir_in("/dev/shm").unwrap(), ..Rig::new() };
    let engine = rig.open().await;
    let persistence = async || {
        engine
            .examine()
            .await
            .unwrap()
            .into_iter()
            .find(|finding| finding.check == "persistence")
            .unwrap()
            .severity
    };
    assert_eq!(persistence().await, Severity::Fine);
    let stored = engine.setting(Some(Swap { expected: None, new: r#"{"offset":0}"#.into() })).await.unwrap();
    assert_eq!(persistence().await, Severity::Fine);
    engine.setting(Some(Swap { expected: stored, new: r#"{"offset":7}"#.into() })).await.unwrap();
    assert_eq!(persistence().await, Severity::Warning);
}
