//! A small or full disk, in both modes.

use std::fs::{self, File};
use std::io::Write;
use std::process::Command;

use leasehold_core::{Engine, Name};
use leasehold_sqlite::Sqlite;

use crate::common::*;
use crate::recovery::next_token;

const DISK_BYTES: u64 = 1 << 20;
const INSIDE: &str = "LEASEHOLD_TEST_SMALL_DISK";

/// Whether temporary directories are on a small disk. If not, runs the calling test again in a process where they are.
fn is_on_small_disk() -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let disk = tempfile::tempdir().unwrap();
    let script = format!(r#"mount -t tmpfs -o size={DISK_BYTES} none "$TMPDIR" && exec "$0" "$@""#);
    let output = Command::new("unshare")
        .args(["-Urm", "sh", "-c", &script])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap(), "--include-ignored"])
        .env(INSIDE, "1")
        .env("TMPDIR", disk.path())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
    false
}

/// Fills the disk with another file, except for `free` bytes.
fn fill(rig: &Rig, free: u64) -> File {
    let mut filler = tempfile::tempfile_in(rig.dir.path()).unwrap();
    filler.write_all(&vec![0; DISK_BYTES as usize + 1]).unwrap_err();
    filler.set_len(filler.metadata().unwrap().len() - free).unwrap();
    filler
}

/// Replaces a job's record `count` times.
async fn write_records(engine: &Sqlite, count: u32) {
    let (jobs, job, mut last) = (engine.jobs().unwrap(), Name::new("job").unwrap(), None);
    for nth in 0..count {
        let new = nth.to_string();
        assert!(jobs.swap(&job, last.as_deref(), Some(&new)).await.unwrap());
        last = Some(new);
    }
    assert!(jobs.swap(&job, last.as_deref(), None).await.unwrap());
}

#[tokio::test]
#[ignore = "long: needs user namespaces"]
async fn the_log_leaves_room_for_the_database_and_for_other_files() {
    if !is_on_small_disk() {
        return;
    }
    for new in [Rig::new, Rig::for_service] {
        let rig = new();
        let engines = [rig.open().await, rig.open().await];
        for id in 1..600 {
            token(&engines[id as usize % 2].join_one(&claim(&format!("lock/{id}"), id)).await);
        }
        write_records(&engines[0], 600).await;
        fs::write(rig.dir.path().join("other"), vec![0; DISK_BYTES as usize / 4]).unwrap();
        assert!(is_queued(&rig.open().await.join_one(&claim("lock/1", 1000)).await));
    }
}

#[tokio::test]
#[ignore = "long: needs user namespaces"]
async fn open_engines_keep_working_when_another_file_fills_the_disk() {
    if !is_on_small_disk() {
        return;
    }
    for new in [Rig::new, Rig::for_service] {
        let rig = new();
        let engine = rig.open().await;
        let held = token(&engine.join_one(&claim("held", 1)).await);
        write_records(&engine, 1).await;
        // The database gets all the pages that it needs.
        rusqlite::Connection::open(rig.path()).unwrap().execute_batch("PRAGMA wal_checkpoint").unwrap();
        let filler = fill(&rig, 0);
        for id in 2..200 {
            next_token(&engine, "other", id).await;
        }
        write_records(&engine, 100).await;
        if let Err(refused) = rig.try_open().await {
            assert!(refused.to_string().contains("is full"), "{refused}");
        }
        for file in rig.peers() {
            assert_ne!(fs::read(file).unwrap(), b"", "a liveness file is incomplete");
        }
        drop(filler);
        assert!(is_queued(&rig.open().await.join_one(&claim("held", 1000)).await));
        assert_eq!(token(&engine.look(&claim("held", 1)).await), held);
    }
}

#[tokio::test]
#[ignore = "long: needs user namespaces"]
async fn a_first_start_on_a_full_disk_does_not_prevent_the_next() {
    if !is_on_small_disk() {
        return;
    }
    for new in [Rig::new, Rig::for_service] {
        for free in (0..=160 << 10).step_by(4 << 10) {
            let rig = new();
            let filler = fill(&rig, free);
            if let Err(refused) = rig.try_open().await {
                assert!(refused.to_string().contains("is full"), "{free} bytes: {refused}");
            }
            drop(filler);
            next_token(&rig.open().await, "lock", 1).await;
        }
    }
}
