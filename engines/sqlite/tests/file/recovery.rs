//! Exclusion and token order across restarts, clock changes, power losses, and files that are deleted, replaced or damaged.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use crate::common::*;
use leasehold_core::{Claim, Engine, ErrorKind, Query, Standing};
use leasehold_sqlite::Sqlite;
use rusqlite::Connection;

pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) async fn next_token(engine: &Sqlite, resource: &str, id: u128) -> u64 {
    let got = token(&engine.join_one(claim(resource, id)).await).get();
    engine.release(&key(resource, id)).await;
    got
}

#[tokio::test]
async fn after_a_reboot_a_lease_lasts_until_uptime_reaches_its_ttl() {
    let mut rig = Rig::new();
    let engine = rig.open().await;
    let before = token(&engine.join_one(claim("r", 1)).await);
    drop(engine);

    rig.reboot("boot-2", 29 * SECOND);
    let engine = rig.open().await;
    assert!(is_queued(&engine.join_one(claim("r", 2)).await));
    rig.clock.set_uptime(30 * SECOND);
    let after = token(&engine.look(&key("r", 2)).await);
    assert!(after > before);
    assert_eq!(engine.look(&key("r", 1)).await, Standing::Gone);
}

#[tokio::test]
async fn after_a_reboot_a_lease_shorter_than_the_uptime_has_expired() {
    let mut rig = Rig::new();
    rig.open().await.join_one(claim("r", 1)).await;
    rig.reboot("boot-2", 31 * SECOND);
    token(&rig.open().await.join_one(claim("r", 2)).await);
}

#[tokio::test]
async fn a_minimum_hold_continues_after_a_reboot() {
    let mut rig = Rig::new();
    let engine = rig.open().await;
    let mut kept = claim("r", 1);
    kept.at_least = 60 * SECOND;
    engine.join_one(kept).await;
    rig.clock.advance(20 * SECOND);
    // After the reboot, the claim keeps the 40 s of its minimum hold that are left at this release.
    engine.release(&key("r", 1)).await;
    drop(engine);
    rig.reboot("boot-2", 39 * SECOND);
    let engine = rig.open().await;
    assert!(is_queued(&engine.join_one(claim("r", 2)).await));
    rig.clock.set_uptime(40 * SECOND);
    token(&engine.look(&key("r", 2)).await);
}

#[tokio::test]
async fn opening_deletes_expired_claims_of_unused_locks() {
    let mut rig = Rig::new();
    let path = rig.path();
    let rows = || -> i64 {
        let db = Connection::open(&path).unwrap();
        db.query_row("SELECT count(*) FROM claim", [], |row| row.get(0)).unwrap()
    };
    for (boot, uptime) in [("boot-1", 1060), ("boot-2", 1120)] {
        let mut kept = claim("used once", 1);
        kept.at_least = 60 * SECOND;
        rig.open().await.join_one(kept).await;
        // The next engine finds the claim's owner dead, but keeps the row because of the minimum hold.
        rig.open_and_close().await;
        assert_eq!(rows(), 1);
        rig.clock.advance(60 * SECOND);
        rig.reboot(boot, uptime * SECOND);
        rig.open_and_close().await;
        assert_eq!(rows(), 0, "{boot}");
    }
}

#[tokio::test]
async fn another_boot_id_is_refused_while_a_peer_is_alive() {
    let mut rig = Rig::new();
    let holder = rig.open().await;
    let held = token(&holder.join_one(claim("r", 1)).await);
    rig.boot = "container".into();
    for release in ["this", "an earlier one, whose file is empty"] {
        let refused = rig.try_open().await.expect_err(release);
        assert_eq!(refused.kind(), ErrorKind::Unsupported);
        assert!(refused.to_string().starts_with("a running process with another boot id"), "{refused}");
        assert_eq!(token(&holder.look(&key("r", 1)).await), held);
        fs::write(&rig.peers()[0], "").unwrap();
    }
    drop(holder);
    rig.reboot("container", 1000 * SECOND);
    assert!(token(&rig.open().await.join_one(claim("r", 2)).await) > held);
}

#[tokio::test]
async fn running_engines_take_over_a_file_from_an_earlier_boot() {
    let (earlier, mut rig) = (Rig::new(), Rig::new());
    rig.boot = "boot-2".into();
    let (one, two) = (rig.open().await, rig.open().await);
    earlier.open().await.close_files().await;
    fs::rename(earlier.path(), rig.path()).unwrap();
    token(&one.join_one(claim("r", 1)).await);
    assert!(is_queued(&two.join_one(claim("r", 2)).await));
}

#[tokio::test]
async fn a_boot_id_that_alternates_is_refused() {
    let mut rig = Rig::new();
    let ours = rig.open().await;
    rig.reboot("boot-2", 1000 * SECOND);
    let theirs = rig.open().await;
    // The first machine is still running. Its next request is refused, and so is opening the file again.
    let refused = ours.try_join(claim("r", 1)).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unsupported);
    rig.reboot("boot-1", 1000 * SECOND);
    assert_eq!(rig.try_open().await.unwrap_err().kind(), ErrorKind::Unsupported);
    let listed = ours.inspect(Query { limit: 1, ..Query::default() }, None).await.unwrap_err();
    assert_eq!(listed.kind(), ErrorKind::Unsupported);
    token(&theirs.join_one(claim("r", 2)).await);
    let message =
        refused.to_string().replace(&rig.dir.path().canonicalize().unwrap().display().to_string(), "DIR");
    insta::assert_snapshot!(message);
}

#[tokio::test]
async fn grants_of_all_locks_get_consecutive_tokens() {
    for rig in [Rig::new(), Rig::for_service()] {
        let engine = rig.open().await;
        let mut tokens = Vec::new();
        for (resource, id) in [("a", 10), ("b", 20), ("a", 30)] {
            let [first, second] = [id, id + 1].map(|id| claim(resource, id));
            tokens.push(token(&engine.join_one(&first).await).get());
            // Waiting and renewing use no token.
            ahead(&engine.join_one(&second).await);
            token(&engine.look(&first).await);
            engine.release(&first).await;
            tokens.push(token(&engine.look(&second).await).get());
            // Let the claim expire. The wall clock moves far ahead, but the next token must still be the counter's next
            // value.
            rig.clock.advance(60 * SECOND);
        }
        assert!(tokens.is_sorted_by(|a, b| a + 1 == *b), "{tokens:?}");
    }
}

#[tokio::test]
async fn tokens_rise_when_the_clock_is_set_back() {
    let rig = Rig::new();
    let engine = rig.open().await;
    let first = next_token(&engine, "r", 1).await;
    rig.clock.set_wall(WALL / 2);
    let second = next_token(&engine, "r", 2).await;
    drop(engine);
    let third = next_token(&rig.open().await, "r", 3).await;
    assert!(first < second && second < third, "{first} {second} {third}");
}

#[tokio::test]
async fn a_far_future_clock_does_not_exhaust_the_tokens() {
    let rig = Rig::new();
    rig.clock.set_wall(u64::MAX);
    assert!(next_token(&rig.open().await, "r", 1).await <= (1 << 52) + 1);
}

/// A power loss keeps only what was flushed, which here is the state of the files just after the engine opened.
#[tokio::test]
async fn tokens_rise_after_a_power_loss_with_the_clock_set_back() {
    let mut rig = Rig::new();
    let engine = rig.open().await;
    let flushed = ["locks.db", "locks.db-wal"].map(|file| fs::read(rig.dir.path().join(file)).unwrap());
    let mut last = 0;
    for id in 1..100 {
        last = next_token(&engine, "r", id).await;
    }
    drop(engine);
    for (file, content) in ["locks.db", "locks.db-wal"].iter().zip(flushed) {
        fs::write(rig.dir.path().join(file), content).unwrap();
    }
    rig.reboot("boot-2", SECOND);
    rig.clock.set_wall(WALL / 2);
    assert!(next_token(&rig.open().await, "r", 100).await > last);
}

#[tokio::test]
async fn no_token_exceeds_the_stored_ceiling() {
    let rig = Rig::new();
    let engine = rig.open().await;
    next_token(&engine, "r", 1).await;
    let other = Connection::open(rig.path()).unwrap();
    other.execute("UPDATE meta SET ceiling = token + 2", []).unwrap();
    for id in 2..20 {
        let got = next_token(&engine, "r", id).await;
        let ceiling: i64 = other.query_row("SELECT ceiling FROM meta", [], |row| row.get(0)).unwrap();
        assert!(got <= ceiling as u64, "{got} is above {ceiling}");
    }
}

/// A documented limit: tokens can repeat if an older file is restored *and* the clock is behind.
#[tokio::test]
async fn tokens_may_repeat_after_a_restore_with_the_clock_behind() {
    let rig = Rig::new();
    drop(rig.open().await);
    let old = fs::read(rig.path()).unwrap();
    rig.clock.advance(60 * SECOND);
    let last = next_token(&rig.open().await, "r", 1).await;
    fs::write(rig.path(), &old).unwrap();
    rig.clock.set_wall(WALL);
    assert!(next_token(&rig.open().await, "r", 2).await < last, "so the fence refuses the new holder");

    // With a correct clock, tokens rise.
    fs::write(rig.path(), &old).unwrap();
    rig.clock.set_wall(WALL + 61_000_000);
    assert!(next_token(&rig.open().await, "r", 3).await > last);
}

/// The files of the database as they are now.
pub(crate) fn files(rig: &Rig) -> Vec<(&'static str, Option<Vec<u8>>)> {
    ["locks.db", "locks.db-wal"].map(|file| (file, fs::read(rig.dir.path().join(file)).ok())).into()
}

/// If the disk ignores fsync, a power loss restores the previous token ceiling.
#[tokio::test]
async fn tokens_may_fall_after_a_lost_fsync_with_the_clock_behind() {
    let mut rig = Rig::new();
    rig.open_and_close().await;
    let really_flushed = files(&rig);
    rig.clock.advance(10 * SECOND);
    let engine = rig.open().await;
    let before = next_token(&engine, "r", 1).await;
    drop(engine);
    for (file, content) in really_flushed {
        let path = rig.dir.path().join(file);
        match content {
            Some(content) => fs::write(path, content).unwrap(),
            None => drop(fs::remove_file(path)),
        }
    }
    rig.reboot("boot-2", SECOND);
    rig.clock.set_wall(WALL);
    let after = next_token(&rig.open().await, "r", 2).await;
    assert!(after < before, "{after} {before}");
    // With a correct clock, tokens still rise.
    rig.reboot("boot-3", SECOND);
    rig.clock.set_wall(WALL + 20_000_000);
    assert!(next_token(&rig.open().await, "r", 3).await > before);
}

/// Restoring a virtual machine from a memory snapshot gives two copies with the same boot id and the same clock.
#[tokio::test]
async fn two_clones_of_a_machine_grant_the_same_token() {
    let ours = Rig::new();
    ours.open_and_close().await;
    let theirs = Rig::new();
    for (file, content) in files(&ours) {
        if let Some(content) = content {
            fs::write(theirs.dir.path().join(file), content).unwrap();
        }
    }
    let first = token(&ours.open().await.join_one(claim("r", 1)).await);
    let second = token(&theirs.open().await.join_one(claim("r", 2)).await);
    assert_eq!(first, second, "a fence that has seen the one lets the other in");
}

#[tokio::test]
async fn a_deleted_file_is_recreated_without_its_claims() {
    for all in [true, false] {
        let rig = Rig::new();
        let (ours, theirs, idle) = (rig.open().await, rig.open().await, rig.open().await);
        let before = token(&ours.join_one(claim("r", 1)).await);
        fs::remove_file(rig.path()).unwrap();
        if all {
            fs::remove_file(rig.dir.path().join("locks.db-wal")).unwrap();
            fs::remove_file(rig.dir.path().join("locks.db-shm")).unwrap();
        }
        rig.clock.advance(SECOND);
        // This breaks exclusion, but the new holder has the higher token.
        let after = token(&theirs.join_one(claim("r", 2)).await);
        assert!(after > before);
        assert_eq!(ours.look(&key("r", 1)).await, Standing::Gone);
        assert!(is_queued(&ours.join_one(claim("r", 3)).await), "both use the new file");
        // An engine that has not noticed the deletion must not remove the new database's files.
        drop(idle);
        let late = rig.open().await;
        assert!(is_queued(&late.join_one(claim("r", 4)).await));
        theirs.release(&key("r", 2)).await;
        ours.release(&key("r", 3)).await;
        token(&late.look(&key("r", 4)).await);
    }
}

#[tokio::test]
async fn a_replaced_file_is_reopened_without_the_old_log() {
    let rig = Rig::new();
    let engine = rig.open().await;
    drop(engine);
    let backup = rig.dir.path().join("backup");
    fs::copy(rig.path(), &backup).unwrap();
    let engine = rig.open().await;
    let before = token(&engine.join_one(claim("r", 1)).await);
    fs::rename(&backup, rig.path()).unwrap();
    rig.clock.advance(SECOND);
    assert_eq!(engine.look(&key("r", 1)).await, Standing::Gone);
    assert!(token(&engine.join_one(claim("r", 2)).await) > before);
}

#[tokio::test]
async fn deleting_the_peers_directory_does_not_break_exclusion() {
    let rig = Rig::new();
    let (ours, theirs) = (rig.open().await, rig.open().await);
    ours.join_one(claim("r", 1)).await;
    fs::remove_dir_all(rig.dir.path().join("locks.db-peers")).unwrap();
    // Without its liveness file, a holder cannot be proven dead, so it keeps the lock.
    assert!(is_queued(&theirs.join_one(claim("r", 2)).await));
    let late = rig.open().await;
    assert!(is_queued(&late.join_one(claim("r", 3)).await));
    ours.release(&key("r", 1)).await;
    token(&theirs.look(&key("r", 2)).await);
}

/// Returns why opening fails, and asserts that the file is unchanged.
async fn refused(rig: &Rig, content: &[u8]) -> (ErrorKind, String) {
    fs::write(rig.path(), content).unwrap();
    let error = rig.try_open().await.unwrap_err();
    assert_eq!(fs::read(rig.path()).unwrap(), content, "the file was touched");
    let dir = rig.dir.path().canonicalize().unwrap().display().to_string();
    (error.kind(), error.to_string().replace(&dir, "DIR"))
}

fn database(sql: &str) -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("x.db");
    let db = Connection::open(&path).unwrap();
    db.execute_batch(sql).unwrap();
    db.close().unwrap();
    fs::read(path).unwrap()
}

#[tokio::test]
async fn foreign_and_damaged_files_are_refused_and_left_unchanged() {
    let rig = Rig::new();
    drop(rig.open().await);
    let ours = fs::read(rig.path()).unwrap();
    let mut damaged = ours.clone();
    // Corrupt the header of every page but the first.
    for page in damaged.chunks_mut(2048).skip(1) {
        page[..64].fill(0xa5);
    }
    let mut later = ours.clone();
    later[60..64].copy_from_slice(&7u32.to_be_bytes());
    let errors = [
        refused(&rig, &b"my shopping list, which is important\n".repeat(99)).await,
        refused(&rig, &database("CREATE TABLE mine (x); INSERT INTO mine VALUES (1)")).await,
        refused(
            &rig,
            &database("PRAGMA journal_mode = WAL; PRAGMA application_id = 77; CREATE TABLE mine (x)"),
        )
        .await,
        refused(&rig, &later).await,
        refused(&rig, &damaged).await,
        refused(&rig, &ours[..2048]).await,
    ];
    insta::assert_debug_snapshot!(errors);
    // The path is still usable.
    fs::write(rig.path(), &ours).unwrap();
    token(&rig.open().await.join_one(claim("r", 1)).await);
}

#[tokio::test]
async fn an_empty_file_becomes_a_new_database() {
    let rig = Rig::new();
    fs::write(rig.path(), b"").unwrap();
    token(&rig.open().await.join_one(claim("r", 1)).await);
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn unusable_paths_are_refused() {
    let rig = Rig::new();
    let dir = rig.dir.path().canonicalize().unwrap();
    fs::write(dir.join("file"), b"").unwrap();
    let socket = dir.join("socket");
    let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    let mut errors = Vec::new();
    for path in [
        dir.join("missing/locks.db"),
        dir.join("file/locks.db"),
        dir.clone(),
        socket.clone(),
        // Not even root can create a file here.
        "/sys/locks.db".into(),
        "/".into(),
    ] {
        let config = leasehold_sqlite::Config::new(path);
        let error = Sqlite::open(config, leasehold_core::Env::system()).await.unwrap_err();
        errors.push((error.kind(), error.to_string().replace(&dir.display().to_string(), "DIR")));
    }
    insta::assert_debug_snapshot!(errors);
    assert!(socket.exists(), "what is no file is not ours to replace");
}

#[tokio::test]
async fn a_mistyped_url_is_refused_or_trimmed() {
    let rig = Rig::new();
    let open = async |url: &str| {
        let config = leasehold_sqlite::Config::from_url(leasehold_core::url::EngineUrl::parse(url)?)?;
        Sqlite::open(config, leasehold_core::Env::system()).await
    };
    let url = format!("sqlite:{}", rig.path().display());
    let existing = format!("{url}?mode=rw");
    for (url, words) in [("sqlite:~/locks.db", "`~` is not expanded"), (&existing, "`mode=rwc`")] {
        let error = open(url).await.unwrap_err();
        assert!(error.to_string().contains(words), "{error}");
    }
    open(&format!("{url}\r\n")).await.unwrap();
    assert_eq!(open(&existing).await.unwrap().info().warnings, [""; 0]);
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

#[tokio::test]
async fn files_get_the_permission_bits_of_their_directory() {
    for (dir, file) in [(0o700, 0o600), (0o2770, 0o660), (0o777, 0o666)] {
        let rig = Rig::new();
        fs::set_permissions(rig.dir.path(), fs::Permissions::from_mode(dir)).unwrap();
        let engine = rig.open().await;
        engine.join_one(claim("r", 1)).await;
        let peers = rig.dir.path().join("locks.db-peers");
        assert_eq!(mode(&peers), dir);
        let mut seen = 0;
        for entry in fs::read_dir(rig.dir.path()).unwrap().chain(fs::read_dir(&peers).unwrap()) {
            let path = entry.unwrap().path();
            if path != peers {
                assert_eq!(mode(&path), file, "{}", path.display());
                seen += 1;
            }
        }
        // The database, its log and index; the turnstile, the liveness file and the socket.
        assert_eq!(seen, 6);
    }
}

#[tokio::test]
async fn a_vacuum_into_copy_keeps_its_holds_and_switches_to_wal() {
    let (original, restored) = (Rig::new(), Rig::new());
    let before =
        token(&original.open().await.join_one(Claim { at_least: 60 * SECOND, ..claim("r", 1) }).await);
    Connection::open(original.path()).unwrap().execute("VACUUM INTO ?1", [restored.path().to_str()]).unwrap();
    let engine = restored.open().await;
    let reader = Connection::open(restored.path()).unwrap();
    reader.execute_batch("BEGIN; SELECT * FROM queue").unwrap();
    assert!(is_queued(&engine.join_one(claim("r", 2)).await));
    assert!(next_token(&engine, "other", 3).await > before.get());
}
