//! Job records.

use std::time::Duration;

use leasehold_core::{Engine, Env, Name};
use leasehold_sqlite::{Config, Sqlite};
use leasehold_testkit::jobs::{create, records, warning};

use crate::common::*;

#[tokio::test]
async fn records_survive_a_restart_and_a_read_creates_nothing() {
    let mut rig = Rig::new();
    let engine = rig.open().await;
    assert_eq!(engine.jobs().unwrap().read(&Name::new("job").unwrap()).await.unwrap(), None);
    assert_eq!(records(&engine).await, []);
    rusqlite::Connection::open(rig.path()).unwrap().prepare("SELECT * FROM job").unwrap_err();
    create(&engine, "job", "ran").await;
    drop(engine);
    rig.reboot("boot-2", Duration::from_secs(60));
    assert_eq!(records(&rig.open().await).await, [("job".to_owned(), "ran".to_owned())]);
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn job_records_get_a_warning_only_on_a_tmpfs() {
    for parent in ["/dev/shm", env!("CARGO_TARGET_TMPDIR")] {
        let directory = tempfile::tempdir_in(parent).unwrap();
        let engine =
            Sqlite::open(Config::new(directory.path().join("locks.db")), Env::system()).await.unwrap();
        // The build directory may be on a tmpfs too.
        let is_on_disk =
            engine.examine().await.unwrap().iter().any(|finding| finding.message.contains("on a disk"));
        assert_eq!(warning(&engine).await.is_none(), is_on_disk, "{parent}");
    }
}
