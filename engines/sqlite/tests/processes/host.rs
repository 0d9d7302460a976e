//! The engine in a process that also reads the database's files, opens them with its own SQLite, or forks.

use leasehold_core::Moment;
use leasehold_core::clock::{BootClock, Sleep};
use nix::libc;
use rusqlite::Connection;

use super::*;

/// Reads the files as a backup does, which ends this process's POSIX locks on them.
fn back_up(path: &str) {
    for suffix in ["", "-wal", "-shm"] {
        fs::read(format!("{path}{suffix}")).unwrap();
    }
}

/// Runs SQL in another process that uses SQLite's own POSIX locks. The statement fails instead of waiting for a lock.
pub(super) async fn shell(rig: &Rig, sql: &str) -> String {
    Worker::another([rig.path().to_str().unwrap(), "shell", sql]).unwrap().line().await.unwrap()
}

pub(super) fn run_sql(path: &str, sql: &str) -> String {
    let db = Connection::open(path).unwrap();
    db.busy_timeout(Duration::ZERO).unwrap();
    db.execute_batch(sql).map_or_else(|e| e.to_string(), |()| "done".into())
}

/// Keeps a connection with SQLite's own locks open until the standard input ends.
#[expect(clippy::print_stdout, reason = "it talks to its parent")]
pub(super) fn stay_open(path: &str) {
    let db = Connection::open(path).unwrap();
    db.execute_batch("SELECT * FROM queue").unwrap();
    println!("open");
    std::io::stdin().read_to_end(&mut Vec::new()).unwrap();
}

/// A clock that stalls an opening engine inside its first write transaction. Before stalling, it reads the database's
/// files and forks.
#[derive(Debug)]
pub(super) struct StallingClock(pub(super) String);

impl Clock for StallingClock {
    fn now(&self) -> Moment {
        BootClock.now()
    }

    #[expect(unsafe_code, reason = "forking is what is tested")]
    fn wall_micros(&self) -> u64 {
        back_up(&self.0);
        // SAFETY: the child makes only async-signal-safe calls.
        unsafe {
            if libc::fork() == 0 {
                libc::write(1, b"forked\n".as_ptr().cast(), 7);
            }
            // Both processes end when the test closes their standard input.
            libc::read(0, [0u8].as_mut_ptr().cast(), 1);
            libc::_exit(0)
        }
    }

    fn sleep_until(&self, at: Moment) -> Sleep {
        BootClock.sleep_until(at)
    }
}

pub(super) async fn holds_and_job_records_survive_a_backup() {
    for (rig, opens_first) in [(Rig::new(), false), (Rig::new(), true), (Rig::for_service(), false)] {
        let own = Connection::open(rig.open_and_close().await).unwrap();
        if opens_first {
            own.execute_batch("SELECT * FROM queue").unwrap();
        }
        let engine = rig.open().await;
        let (jobs, job) = (engine.jobs().unwrap(), name("job"));
        assert!(jobs.swap(&job, None, Some("ran")).await.unwrap());
        let held = token(&engine.join_one(claim("r", 1)).await);
        back_up(rig.path().to_str().unwrap());
        drop(own);
        assert_eq!(shell(&rig, "SELECT * FROM queue").await, "done");
        assert_eq!(token(&engine.look(&key("r", 1)).await), held);
        assert_eq!(jobs.read(&job).await.unwrap().as_deref(), Some("ran"));
    }
}

async fn stall_in_a_write(rig: &Rig) -> Worker {
    let mut writer = Worker::another([rig.path().to_str().unwrap(), "stalling"]).unwrap();
    assert_eq!(writer.line().await.unwrap(), "forked");
    writer
}

pub(super) async fn neither_a_backup_nor_a_fork_frees_the_write_lock() {
    let rig = Rig::new();
    drop(open(&rig).await);
    let _writer = stall_in_a_write(&rig).await;
    assert_eq!(shell(&rig, "BEGIN IMMEDIATE").await, "database is locked");
}

pub(super) async fn a_forked_child_does_not_keep_its_killed_parents_write_lock() {
    let rig = Rig::new();
    let engine = open(&rig).await;
    let mut writer = stall_in_a_write(&rig).await;
    writer.kill().unwrap();
    token(&engine.join_one(claim("r", 1)).await);
    writer.say("").expect("the child is alive");
}

pub(super) async fn the_applications_own_connection_keeps_its_write_lock() {
    let rig = Rig::new();
    let engine = rig.open().await;
    let own = Connection::open(rig.path()).unwrap();
    own.execute_batch("BEGIN IMMEDIATE").unwrap();
    // A listing opens and closes a connection.
    engine.names("", 1).await;
    drop(engine);
    assert_eq!(shell(&rig, "BEGIN IMMEDIATE").await, "database is locked");
}

/// A client without OFD locks loses its POSIX locks if it reads the files. Only the lock on its liveness file then
/// shows that it still uses the log.
pub(super) async fn the_log_stays_while_another_peer_is_alive() {
    let rig = Rig::new();
    let engine = rig.open().await;
    let peer = fs::File::create(rig.dir.path().join("locks.db-peers/0000000000000001.alive")).unwrap();
    peer.lock().unwrap();
    let log = rig.dir.path().join("locks.db-wal");
    engine.close_files().await;
    assert!(log.exists());
    peer.unlock().unwrap();
    rig.open().await.close_files().await;
    assert!(!log.exists());
}

/// On a kernel with 64 KiB pages, other SQLite connections ignore the end of the index if it does not fill a whole
/// page.
pub(super) async fn the_index_grows_by_whole_pages_of_64_kib() {
    let rig = Rig::new();
    let _engine = rig.open().await;
    assert_eq!(fs::metadata(rig.dir.path().join("locks.db-shm")).unwrap().len(), 64 << 10);
}

pub(super) async fn a_burst_of_job_writes_stays_within_1024_descriptors() {
    let rig = Rig::new();
    assert_eq!(Child::start(&rig).ask("burst").await, "0 failed");
}

#[expect(unsafe_code, reason = "it lowers this process's limit")]
pub(super) async fn burst(engine: &Sqlite) -> String {
    // SAFETY: the pointer is valid.
    assert_eq!(
        unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &libc::rlimit { rlim_cur: 1024, rlim_max: 1024 }) },
        0
    );
    let (jobs, names) =
        (engine.jobs().unwrap(), (0..300).map(|nth| name(&nth.to_string())).collect::<Vec<_>>());
    let swaps =
        futures_util::future::join_all(names.iter().map(|name| jobs.swap(name, None, Some("ran")))).await;
    format!("{} failed", swaps.iter().filter(|swap| swap.is_err()).count())
}
