//! Service mode: reboots, files of the other mode, and lost files.

use std::fs;
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::Duration;

use leasehold_core::clock::{BootClock, Sleep};
use leasehold_core::examine::Severity;
use leasehold_core::{Claim, Clock, Engine, Env, Error, ErrorKind, Moment, Query, Standing};
use leasehold_sqlite::Sqlite;
use leasehold_testkit::events::within;
use leasehold_testkit::findings::{Findings, assert_finds};
use rusqlite::Connection;

use crate::common::*;
use crate::recovery::{SECOND, files, next_token};

const NANO: Duration = Duration::from_nanos(1);

fn describe(rig: &Rig, error: &Error) -> String {
    let directory = rig.dir.path().canonicalize().unwrap().display().to_string();
    format!("{:?}: {}", error.kind(), error.to_string().replace(&directory, "DIR"))
}

/// Simulates a power failure: drops the engine, and undoes whatever it writes while closing.
fn cut_power(rig: &Rig, engine: Sqlite) {
    let written = files(rig);
    drop(engine);
    for (file, content) in written {
        fs::write(rig.dir.path().join(file), content.unwrap()).unwrap();
    }
}

/// Asserts that the holder of `r` keeps it for exactly this long.
async fn assert_held_for(rig: &Rig, engine: &Sqlite, left: Duration) {
    rig.clock.advance(left - NANO);
    assert_eq!(ahead(&engine.join_one(claim("r", 99)).await), 1);
    rig.clock.advance(NANO);
    token(&engine.look(&key("r", 99)).await);
}

#[tokio::test]
async fn a_hold_keeps_its_remaining_time_after_a_power_failure() {
    // The second case is a new container, or another machine, whose clock started long before the claim.
    for (uptime, wall) in [(SECOND, WALL / 2), (1_000_000 * SECOND, WALL * 2)] {
        let mut rig = Rig::for_service();
        let engine = rig.open().await;
        token(&engine.join_one(claim("r", 1)).await);
        rig.clock.advance(10 * SECOND);
        let last = next_token(&engine, "other", 2).await;
        cut_power(&rig, engine);
        rig.reboot("boot-2", uptime);
        rig.clock.set_wall(wall);
        let engine = rig.open().await;
        assert!(next_token(&engine, "other", 3).await > last);
        assert_held_for(&rig, &engine, 20 * SECOND).await;
        assert_eq!(engine.look(&key("r", 1)).await, Standing::Gone);
    }
}

#[tokio::test]
async fn only_unexpired_claims_survive_a_reboot() {
    let mut rig = Rig::for_service();
    let engine = rig.open().await;
    token(&engine.join_one(claim("expired", 1)).await);
    rig.clock.advance(30 * SECOND);
    let held = token(&engine.join_one(Claim { ttl: Duration::MAX, ..claim("r", 2) }).await);
    for id in [3, 4] {
        ahead(&engine.join_one(claim("r", id)).await);
    }
    cut_power(&rig, engine);
    rig.reboot("boot-2", 5000 * SECOND);
    let engine = rig.open().await;
    assert_eq!(engine.look(&key("expired", 1)).await, Standing::Gone);
    assert_eq!(token(&engine.look(&key("r", 2)).await), held);
    assert_eq!(ahead(&engine.look(&key("r", 4)).await), 2);
}

#[tokio::test]
async fn a_minimum_hold_counts_down_across_several_reboots() {
    let mut rig = Rig::for_service();
    let mut engine = rig.open().await;
    token(&engine.join_one(Claim { at_least: 100 * SECOND, ..claim("r", 1) }).await);
    for boot in ["boot-2", "boot-3"] {
        rig.clock.advance(40 * SECOND);
        drop(engine);
        rig.reboot(boot, 7 * SECOND);
        engine = rig.open().await;
    }
    engine.release(&key("r", 1)).await;
    assert_held_for(&rig, &engine, 20 * SECOND).await;
}

#[tokio::test]
async fn services_with_different_boot_ids_take_over_in_turn() {
    let mut rig = Rig::for_service();
    let old = rig.open().await;
    token(&old.join_one(claim("r", 1)).await);
    rig.reboot("boot-2", 9000 * SECOND);
    let new = rig.open().await;
    let error = old.try_join(claim("s", 2)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("has taken over the database"), "{error}");
    rig.clock.advance(10 * SECOND);
    drop(new);
    rig.clock.advance(10 * SECOND);
    drop(old);
    rig.reboot("boot-1", 2000 * SECOND);
    assert_held_for(&rig, &rig.open().await, 20 * SECOND).await;
}

#[tokio::test]
async fn each_mode_refuses_the_file_of_the_other_and_leaves_it_unchanged() {
    let mut refusals = Vec::new();
    for service in [true, false] {
        let mut rig = Rig { service, ..Rig::new() };
        let engine = rig.open().await;
        let held = token(&engine.join_one(claim("r", 1)).await);
        let before = files(&rig);
        rig.service = !service;
        refusals.push(describe(&rig, &rig.try_open().await.unwrap_err()));
        assert!(files(&rig) == before, "the files have changed");
        assert_eq!(token(&engine.look(&key("r", 1)).await), held);
        // Direct clients of published releases open only schema version 1, so they refuse a service's file.
        let db = Connection::open(rig.path()).unwrap();
        let version: i64 = db.pragma_query_value(None, "user_version", |row| row.get(0)).unwrap();
        assert_eq!(version, if service { 1001 } else { 1 });
    }
    insta::assert_snapshot!(refusals.join("\n"));
}

#[tokio::test]
async fn losing_a_file_disables_the_service_until_it_is_reset() {
    for lost in ["locks.db", "locks.db-wal", "locks.db-shm", "replaced"] {
        let rig = Rig::for_service();
        let backup = rig.dir.path().join("backup");
        fs::copy(rig.open_and_close().await, &backup).unwrap();
        let (engine, idle) = (rig.open().await, rig.open().await);
        let before = token(&engine.join_one(claim("r", 1)).await);
        match lost {
            "replaced" => fs::rename(backup, rig.path()).unwrap(),
            file => fs::remove_file(rig.dir.path().join(file)).unwrap(),
        }
        let errors = [
            engine.try_join(claim("r", 2)).await.unwrap_err(),
            engine.try_refresh(&key("r", 1), SECOND).await.unwrap_err(),
            engine.inspect(Query::default(), None).await.unwrap_err(),
            rig.try_open().await.unwrap_err(),
        ];
        for error in &errors {
            insta::allow_duplicates!(insta::assert_snapshot!("lost", describe(&rig, error)));
        }
        drop((engine, idle));
        rig.clock.advance(30 * SECOND);
        fs::remove_dir_all(rig.dir.path().join("locks.db-peers")).unwrap();
        assert!(token(&rig.open().await.join_one(claim("r", 2)).await) > before, "{lost}");
    }
}

#[tokio::test]
async fn an_idle_service_detects_a_deleted_log_when_it_stops() {
    let rig = Rig::for_service();
    let engine = rig.open().await;
    token(&engine.join_one(claim("r", 1)).await);
    fs::remove_file(rig.dir.path().join("locks.db-wal")).unwrap();
    drop(engine);
    assert_eq!(rig.try_open().await.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn a_stopped_services_missing_file_is_not_recreated() {
    let mut rig = Rig::for_service();
    let held = token(&rig.open().await.join_one(claim("r", 1)).await);
    let elsewhere = rig.dir.path().join("elsewhere");
    fs::rename(rig.path(), &elsewhere).unwrap();
    for service in [false, true] {
        rig.service = service;
        assert_eq!(rig.try_open().await.unwrap_err().kind(), ErrorKind::Unavailable);
        assert!(!rig.path().exists());
    }
    fs::write(rig.path(), b"").unwrap();
    assert_eq!(rig.try_open().await.unwrap_err().kind(), ErrorKind::Unavailable);
    fs::rename(elsewhere, rig.path()).unwrap();
    assert_eq!(token(&rig.open().await.look(&key("r", 1)).await), held);
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_file_in_memory_is_unsafe() {
    let on_disk =
        Rig { dir: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), ..Rig::for_service() };
    assert_finds(&on_disk.open().await, &[]).await;
    let rig = Rig { dir: tempfile::tempdir_in("/dev/shm").unwrap(), ..Rig::for_service() };
    let engine = rig.open().await;
    assert_eq!(engine.info().warnings.len(), 1);
    Findings::of_new(&engine).await.has("persistence", Severity::Unsafe, "remote holders");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_running_service_deletes_expired_claims_of_unused_locks() {
    // The database is on a tmpfs, because this test takes thousands of commits.
    let rig = Rig { dir: tempfile::tempdir_in("/dev/shm").unwrap(), ..Rig::for_service() };
    let engine = rig.open().await;
    token(&engine.join_one(claim("used once", 1)).await);
    rig.clock.advance(30 * SECOND);
    let db = Connection::open(rig.path()).unwrap();
    within("the claim is deleted", async {
        while db.query_row("SELECT count(*) > 0 FROM claim", [], |row| row.get::<_, bool>(0)).unwrap() {
            engine.release(&key("other", 2)).await;
        }
    })
    .await;
}

/// A clock that records which threads read it. Every transaction reads the clock.
#[derive(Debug, Default)]
struct RecordingClock(Mutex<Vec<ThreadId>>);

impl Clock for RecordingClock {
    fn now(&self) -> Moment {
        self.0.lock().unwrap().push(thread::current().id());
        Moment::BOOT
    }

    fn wall_micros(&self) -> u64 {
        WALL
    }

    fn sleep_until(&self, at: Moment) -> Sleep {
        BootClock.sleep_until(at)
    }
}

#[tokio::test]
async fn requests_share_one_transaction_on_a_blocking_thread() {
    let (rig, clock) = (Rig::for_service(), Arc::new(RecordingClock::default()));
    let engine = Sqlite::open(rig.config(), Env { clock: clock.clone(), ..Env::system() }).await.unwrap();
    clock.0.lock().unwrap().clear();
    let joins: Vec<_> = (1..=10).map(|id| engine.join_one(claim("r", id))).collect();
    futures_util::future::join_all(joins).await;
    let readers = clock.0.lock().unwrap().clone();
    assert!(readers.len() == 1 && readers[0] != thread::current().id(), "{readers:?}");
}
