//! Exclusion, notifications and crash detection among several processes, or several engines in one.

mod common;
#[cfg(target_os = "linux")]
#[path = "processes/gvisor.rs"]
mod gvisor;
#[cfg(target_os = "linux")]
#[path = "processes/host.rs"]
mod host;
#[path = "processes/service.rs"]
mod service;

use std::fs;
use std::io::Read;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use common::*;
use futures_util::StreamExt;
use leasehold_core::claim::Manner;
use leasehold_core::{Claim, Clock, Engine, Env, Hint, Query, Standing};
use leasehold_sqlite::{Config, Sqlite};
use leasehold_testkit::{Worker, trials};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use service::*;

const SECOND: Duration = Duration::from_secs(1);

fn main() -> ExitCode {
    let tests = trials![
        a_killed_holder_is_released_long_before_its_ttl,
        a_killed_waiter_is_skipped,
        opening_removes_the_claims_and_files_of_dead_processes,
        a_child_with_the_lifeline_keeps_its_dead_parents_lock,
        an_at_least_hold_survives_the_death_of_its_process,
        a_dead_waiter_gets_no_at_least_hold,
        open_engines_detect_a_deleted_log,
        a_waiter_in_another_process_is_notified_with_its_token,
        notifications_work_at_a_path_too_long_for_a_socket,
        two_engines_in_one_process_exclude_each_other,
        the_next_request_releases_a_dropped_engines_claims,
        one_request_may_name_many_resources,
        a_request_blocked_by_a_writer_completes_even_if_cancelled,
        the_log_restarts_under_continuous_requests,
        short_lived_processes_do_not_let_the_log_grow,
        tasks_and_engines_and_processes_lose_no_update,
        a_killed_service_keeps_its_holds_and_queues,
        a_service_killed_during_requests_keeps_every_acknowledged_hold,
        two_services_share_queues_and_notify_each_other,
    ];
    #[cfg(target_os = "linux")]
    let tests = tests.into_iter().chain({
        use gvisor::*;
        use host::*;
        trials![
            on_gvisor_the_engine_opens_beside_another_sqlite,
            on_gvisor_another_sqlite_opens_beside_the_engine,
            the_index_grows_by_whole_pages_of_64_kib,
            holds_and_job_records_survive_a_backup,
            neither_a_backup_nor_a_fork_frees_the_write_lock,
            a_forked_child_does_not_keep_its_killed_parents_write_lock,
            the_applications_own_connection_keeps_its_write_lock,
            the_log_stays_while_another_peer_is_alive,
            a_burst_of_job_writes_stays_within_1024_descriptors,
        ]
    });
    leasehold_testkit::trial::main(child_main, Vec::from_iter(tests))
}

/// Another process with an engine, which reads one command per line.
struct Child(Worker);

impl Child {
    fn start(rig: &Rig) -> Self {
        let mode = if rig.service { "service" } else { "direct" };
        Self(Worker::another([rig.path().to_str().unwrap(), mode]).unwrap())
    }

    async fn ask(&mut self, what: &str) -> String {
        self.0.say(what).unwrap();
        self.0.line().await.unwrap()
    }
}

/// The main function of a [`Child`].
#[expect(clippy::print_stdout, reason = "it talks to its parent")]
#[expect(clippy::zombie_processes, reason = "its child is to outlive it")]
fn child_main(arguments: &[String]) {
    #[cfg(target_os = "linux")]
    gvisor::preload(&arguments[0]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (mut config, mut env) = (Config::new(&arguments[0]), Env::system());
    #[cfg(target_os = "linux")]
    match &*arguments[1] {
        "shell" => return println!("{}", host::run_sql(&arguments[0], &arguments[2])),
        "reader" => return host::stay_open(&arguments[0]),
        "stalling" => env.clock = std::sync::Arc::new(host::StallingClock(arguments[0].clone())),
        _ => {}
    }
    if arguments[1] == "service" {
        let rig = Rig::new();
        config.boot_id = Some(rig.boot);
        (config, env.clock) = (config.for_service(), rig.clock);
    }
    let engine = runtime.block_on(Sqlite::open(config, env)).unwrap();
    for line in std::io::stdin().lines() {
        let line = line.unwrap();
        let words: Vec<&str> = line.split(' ').collect();
        let reply = match words[..] {
            ["join", resource, id, at_least_s] => {
                let mut claim = claim(resource, id.parse().unwrap());
                claim.at_least = at_least_s.parse::<u32>().unwrap() * SECOND;
                format!("{:?}", runtime.block_on(engine.join_one(claim)))
            }
            ["hold", resource, id] => {
                token(&runtime.block_on(engine.join_one(claim(resource, id.parse().unwrap()))))
                    .get()
                    .to_string()
            }
            ["release", resource, id] => {
                runtime.block_on(engine.release(&key(resource, id.parse().unwrap())));
                "released".into()
            }
            ["told", resource, id] => {
                let mut hints = engine.watch(&key(resource, id.parse().unwrap()));
                format!("{:?}", runtime.block_on(hints.next()).unwrap())
            }
            ["list"] => runtime.block_on(engine.names("", 9)).len().to_string(),
            // Starts a child that inherits the liveness file, as the command of `leasehold run` does.
            ["child"] => {
                // `try_clone` would set close-on-exec.
                let lifeline = nix::unistd::dup(engine.lifeline().unwrap()).unwrap();
                let child = Command::new("sleep").arg("600").stdout(Stdio::null()).spawn().unwrap();
                drop(lifeline);
                child.id().to_string()
            }
            #[cfg(target_os = "linux")]
            ["burst"] => runtime.block_on(host::burst(&engine)),
            _ => panic!("what is `{line}`?"),
        };
        println!("{reply}");
    }
}

/// Like [`Rig::open`], but with the machine's real clock, which other processes share.
async fn open(rig: &Rig) -> Sqlite {
    Sqlite::open(Config::new(rig.path()), Env::system()).await.unwrap()
}

/// Polls until the claim holds. It gives up long before any TTL in these tests ends.
async fn until_held(engine: &Sqlite, resource: &str, id: u128) -> u64 {
    let clock = leasehold_core::clock::BootClock;
    let give_up = clock.now() + 10 * SECOND;
    loop {
        match engine.look(&key(resource, id)).await {
            Standing::Held { token, .. } => return token.get(),
            Standing::Queued { look_again, .. } => {
                assert!(clock.now() < give_up, "nobody was passed over");
                clock.sleep_until(clock.now() + look_again).await;
            }
            other => panic!("{other:?}"),
        }
    }
}

async fn a_killed_holder_is_released_long_before_its_ttl() {
    let rig = Rig::new();
    let mut other = Child::start(&rig);
    assert!(other.ask("join r 1 0").await.starts_with("Held"));
    let engine = open(&rig).await;
    match engine.join_one(claim("r", 2)).await {
        Standing::Queued { look_again, .. } => assert!(look_again <= SECOND / 2, "{look_again:?}"),
        standing => panic!("{standing:?}"),
    }
    drop(other);
    until_held(&engine, "r", 2).await;
    assert_eq!(engine.look(&key("r", 1)).await, Standing::Gone);
}

async fn a_killed_waiter_is_skipped() {
    let rig = Rig::new();
    let engine = open(&rig).await;
    engine.join_one(claim("r", 1)).await;
    let mut other = Child::start(&rig);
    assert!(other.ask("join r 2 0").await.starts_with("Queued"));
    assert!(is_queued(&engine.join_one(claim("r", 3)).await));
    engine.release(&key("r", 1)).await;
    drop(other);
    until_held(&engine, "r", 3).await;
}

async fn opening_removes_the_claims_and_files_of_dead_processes() {
    let rig = Rig::new();
    let mut other = Child::start(&rig);
    assert!(other.ask("join r 1 0").await.starts_with("Held"));
    drop(other);
    let engine = open(&rig).await;
    assert!(engine.names("", 10).await.is_empty());
    let files = fs::read_dir(rig.dir.path().join("locks.db-peers")).unwrap();
    let mut kinds: Vec<_> =
        files.map(|f| f.unwrap().path().extension().map(|e| e.to_string_lossy().into_owned())).collect();
    kinds.sort();
    assert_eq!(kinds, [None, Some("alive".into()), Some("sock".into())], "the turnstile and our own");
}

async fn a_child_with_the_lifeline_keeps_its_dead_parents_lock() {
    let rig = Rig::new();
    let mut other = Child::start(&rig);
    assert!(other.ask("join r 1 0").await.starts_with("Held"));
    let child: i32 = other.ask("child").await.parse().unwrap();
    drop(other);
    let engine = open(&rig).await;
    assert!(is_queued(&engine.join_one(claim("r", 2)).await));
    kill(Pid::from_raw(child), Signal::SIGKILL).unwrap();
    until_held(&engine, "r", 2).await;
}

async fn an_at_least_hold_survives_the_death_of_its_process() {
    let rig = Rig::new();
    let mut other = Child::start(&rig);
    assert!(other.ask("join r 1 20").await.starts_with("Held"));
    let path = fs::read_dir(rig.dir.path().join("locks.db-peers")).unwrap();
    assert_eq!(path.count(), 3);
    drop(other);
    // The unlocked liveness file proves that the holder is dead, but its minimum hold continues.
    let engine = open(&rig).await;
    assert!(is_queued(&engine.join_one(claim("r", 2)).await));
    let page = engine.inspect(Query { limit: 1, ..Query::default() }, None).await.unwrap();
    let held = &page.queues[0].claims[0];
    assert!(held.revoked && held.ttl_left <= 20 * SECOND, "{held:?}");
}

async fn a_dead_waiter_gets_no_at_least_hold() {
    for found_by in ["join", "release", "open"] {
        let rig = Rig::new();
        let mut engine = open(&rig).await;
        if found_by == "release" {
            token(&engine.join_one(claim("r", 1)).await);
        }
        let mut others = [Child::start(&rig), Child::start(&rig)];
        for (other, id) in others.iter_mut().zip([2, 4]) {
            other.ask(&format!("join r {id} 0")).await;
            assert!(other.ask(&format!("join r {} 20", id + 1)).await.starts_with("Queued"));
        }
        drop(others);
        match found_by {
            "release" => engine.release(&key("r", 1)).await,
            "open" => engine = open(&rig).await,
            _ => {}
        }
        engine.join_one(claim("r", 6)).await;
        until_held(&engine, "r", 6).await;
    }
}

/// The next process to open the database creates a new log, and would not see the claims in the old one.
async fn open_engines_detect_a_deleted_log() {
    for deleted in [&["locks.db-wal"][..], &["locks.db-shm"], &["locks.db-wal", "locks.db-shm"]] {
        let rig = Rig::new();
        let (engine, idle) = (open(&rig).await, open(&rig).await);
        let before = token(&engine.join_one(claim("r", 1)).await);
        for file in deleted {
            fs::remove_file(rig.dir.path().join(file)).unwrap();
        }
        // Start another process at this point only if the index was deleted. SQLite rebuilds a missing index from the
        // log, but cannot use an index whose log is missing.
        let mut late = deleted.contains(&"locks.db-shm").then(|| Child::start(&rig));
        if let Some(late) = &mut late {
            late.ask("join r 2 0").await;
        }
        assert_eq!(engine.look(&key("r", 1)).await, Standing::Gone, "{deleted:?}");
        assert!(token(&engine.join_one(claim("r", 3)).await) > before);
        assert!(is_queued(&idle.join_one(claim("r", 4)).await), "{deleted:?}");
        let mut late = late.unwrap_or_else(|| Child::start(&rig));
        assert!(late.ask("join r 2 0").await.starts_with("Queued"), "{deleted:?}");
    }
}

async fn a_waiter_in_another_process_is_notified_with_its_token() {
    let rig = Rig::new();
    let engine = open(&rig).await;
    let first = token(&engine.join_one(claim("r", 1)).await).get();
    let mut other = Child::start(&rig);
    assert!(other.ask("join r 2 0").await.starts_with("Queued"));
    engine.release(&key("r", 1)).await;
    // The waiter does not poll, so only the datagram can have notified it.
    let told = other.ask("told r 2").await;
    let told: u64 = told.strip_prefix("Held(#").and_then(|t| t.strip_suffix(')')).unwrap().parse().unwrap();
    assert!(told > first);
    let standing = other.ask("join r 2 0").await;
    assert!(standing.contains(&format!("token: #{told},")), "{standing}");
}

async fn notifications_work_at_a_path_too_long_for_a_socket() {
    let mut rig = Rig::new();
    let deep = rig.dir.path().join("d".repeat(120));
    fs::create_dir(&deep).unwrap();
    let short = std::mem::replace(&mut rig.dir, tempfile::tempdir_in(deep).unwrap());
    let (ours, theirs) = (rig.open().await, rig.open().await);
    ours.join_one(claim("r", 1)).await;
    assert!(is_queued(&theirs.join_one(claim("r", 2)).await));
    let mut hints = theirs.watch(&key("r", 2));
    ours.release(&key("r", 1)).await;
    assert!(matches!(hints.next().await, Some(Hint::Held(_))));
    drop((ours, theirs, rig, short));
}

async fn two_engines_in_one_process_exclude_each_other() {
    let rig = Rig::new();
    let (ours, theirs) = (rig.open().await, rig.open().await);
    let first = token(&ours.join_one(claim("r", 1)).await);
    assert!(is_queued(&theirs.join_one(claim("r", 2)).await));
    assert!(is_queued(&ours.join_one(claim("r", 3)).await));
    ours.release(&key("r", 1)).await;
    let second = token(&theirs.look(&key("r", 2)).await);
    assert!(is_queued(&ours.look(&key("r", 3)).await));
    theirs.try_leave(&key("r", 2), Manner::Release).await.unwrap();
    assert!(first < second && second < token(&ours.look(&key("r", 3)).await));
}

async fn the_next_request_releases_a_dropped_engines_claims() {
    let rig = Rig::new();
    let (ours, theirs) = (rig.open().await, rig.open().await);
    ours.join_one(claim("r", 1)).await;
    drop(ours);
    rig.clock.advance(SECOND);
    token(&theirs.join_one(claim("r", 2)).await);
}

async fn one_request_may_name_many_resources() {
    let rig = Rig::new();
    let engine = rig.open().await;
    let claims: Vec<Claim> = (0..1000).map(|i| claim(&format!("r{:03}", i % 500), 1 + i)).collect();
    let standings = engine.join(&claims).await;
    let held = standings.iter().filter(|s| matches!(s, Ok(Standing::Held { .. }))).count();
    assert_eq!((standings.len(), held), (1000, 500));
    assert!(standings[..500].iter().all(|s| matches!(s, Ok(Standing::Held { .. }))), "in order within each");
    assert_eq!(engine.names("", 2000).await.len(), 500);
    let page = engine.inspect(Query { prefix: "r1".into(), limit: 30, after: None }, None).await.unwrap();
    assert_eq!(page.next.as_ref().map(|n| n.as_str()), Some("r129"));
    let query = Query { prefix: "r1".into(), limit: 100, after: page.next };
    let rest = engine.inspect(query, None).await.unwrap();
    assert_eq!((rest.queues.len(), rest.queues[0].name.as_str(), rest.next), (70, "r130", None));
}

async fn a_request_blocked_by_a_writer_completes_even_if_cancelled() {
    let rig = Rig::new();
    let engine = rig.open().await;
    let shell = rusqlite::Connection::open(rig.path()).unwrap();
    shell.execute_batch("BEGIN IMMEDIATE").unwrap();
    let mut awaited = Box::pin(engine.join_one(claim("r", 1)));
    let mut cancelled = Box::pin(engine.join_one(claim("s", 2)));
    for _ in 0..3 {
        assert!(futures_util::future::FutureExt::now_or_never(&mut awaited).is_none());
        assert!(futures_util::future::FutureExt::now_or_never(&mut cancelled).is_none());
    }
    drop(cancelled);
    shell.execute_batch("COMMIT").unwrap();
    token(&awaited.await);
    token(&engine.look(&key("s", 2)).await);
}

async fn the_log_restarts_under_continuous_requests() {
    let rig = Rig::new();
    let engine = rig.open().await;
    // When SQLite restarts the log from its beginning, it writes a new salt into the header.
    let header = || {
        let mut header = [0; 32];
        let mut log = fs::File::open(rig.dir.path().join("locks.db-wal")).unwrap();
        log.read_exact(&mut header).unwrap();
        header
    };
    token(&engine.join_one(claim("s", 1)).await);
    let first = header();
    for id in 1..200_000 {
        token(&engine.join_one(claim("r", id)).await);
        engine.release(&key("r", id)).await;
        if id % 1000 == 0 && header() != first {
            return;
        }
    }
    panic!("the log still grows after 200,000 pairs");
}

async fn short_lived_processes_do_not_let_the_log_grow() {
    let rig = Rig::new();
    // This connection stays open, because SQLite removes the log when the last connection closes.
    let shell = rusqlite::Connection::open(rig.open_and_close().await).unwrap();
    shell.execute_batch("PRAGMA wal_autocheckpoint = 0; CREATE TABLE filler (x)").unwrap();
    for _ in 0..10 {
        shell.execute("INSERT INTO filler VALUES (randomblob(1000000))", []).unwrap();
    }
    shell.execute("DROP TABLE filler", []).unwrap();
    let left = || -> i64 {
        let row = shell.query_row("PRAGMA wal_checkpoint(NOOP)", [], |row| Ok((row.get(1)?, row.get(2)?)));
        let (pages, copied): (i64, i64) = row.unwrap();
        pages - copied
    };
    assert!(left() > 4000, "{}", left());
    let _engine = rig.open().await;
    assert!(left() < 10, "{}", left());
}

async fn tasks_and_engines_and_processes_lose_no_update() {
    let rig = Rig::new();
    let counter = rig.dir.path().join("counter");
    fs::write(&counter, "0").unwrap();
    let engines = [open(&rig).await, open(&rig).await].map(std::sync::Arc::new);
    let tasks: Vec<_> = (0..8u128)
        .map(|task| {
            let (engine, counter) = (engines[task as usize % 2].clone(), counter.clone());
            tokio::spawn(async move {
                for round in 0..25 {
                    let id = 1 + task * 1000 + round;
                    let mut hints = engine.watch(&key("r", id));
                    if is_queued(&engine.join_one(claim("r", id)).await) {
                        assert!(matches!(hints.next().await, Some(Hint::Held(_))));
                    }
                    let count: u32 = fs::read_to_string(&counter).unwrap().parse().unwrap();
                    tokio::task::yield_now().await;
                    fs::write(&counter, (count + 1).to_string()).unwrap();
                    engine.release(&key("r", id)).await;
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(fs::read_to_string(&counter).unwrap(), "200");
}
