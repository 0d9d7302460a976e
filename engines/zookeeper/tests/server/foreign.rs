//! Other libraries on the same path: Curator's `InterProcessMutex` and `InterProcessReadWriteLock`, and kazoo's locks.
//! Each must exclude leasehold's locks, and be excluded by them.

use std::fs;
use std::path::Path;
use std::process::Command;

use leasehold_core::{Claim, Client, Standing};
use leasehold_testkit::zookeeper::Java;
use leasehold_testkit::{Worker, python, scratch};

use crate::common::*;
use crate::support::Fixture;

/// How often each client increments the shared counter.
const TURNS: usize = 20;

/// Starts a process that uses Curator on the path of this lock.
async fn curator(java: &Java, fixture: &Fixture, lock: &str) -> Worker {
    let (program, words) = java.command("Curator").unwrap();
    let mut command = Command::new(program);
    command.args(words).args([
        fixture.server.addr().to_string(),
        format!("{}/{lock}", fixture.chroot),
        "10000".into(),
    ]);
    started(command).await
}

/// Starts a process that uses kazoo on the path of this lock.
async fn kazoo(fixture: &Fixture, lock: &str) -> Worker {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/foreign.py");
    let mut command = Command::new(python().unwrap());
    command.arg(script).args([fixture.server.addr().to_string(), format!("{}/{lock}", fixture.chroot)]);
    started(command).await
}

async fn started(mut command: Command) -> Worker {
    let mut worker = Worker::spawn(&mut command).unwrap();
    assert_eq!(within("it is ready", worker.line()).await.unwrap(), "ready");
    worker
}

async fn send_command(worker: &mut Worker, line: &str) -> String {
    worker.say(line).unwrap();
    within(line, worker.line()).await.unwrap()
}

/// Reads the counter, yields, and writes it back, so that two concurrent holders lose an update.
async fn increment(file: &Path) {
    let number: usize = fs::read_to_string(file).unwrap().trim().parse().unwrap();
    tokio::task::yield_now().await;
    fs::write(file, (number + 1).to_string()).unwrap();
}

async fn count(client: &Client, lock: &str, file: &Path) {
    for _ in 0..TURNS {
        let guard = client.mutex(lock).unwrap().lock().await.unwrap();
        increment(file).await;
        guard.release().await.unwrap();
    }
}

/// Has the foreign clients `theirs` and two leasehold clients increment one counter, and asserts that no update is
/// lost.
async fn all_count(fixture: &Fixture, mut theirs: Vec<Worker>) {
    let folder = scratch().unwrap();
    let file = folder.path().join("number");
    fs::write(&file, "0").unwrap();
    let ours = [client(&fixture.url(), 10 * SECOND).await, client(&fixture.url(), 10 * SECOND).await];
    for worker in &mut theirs {
        worker.say(&format!("count {} {TURNS}", file.display())).unwrap();
    }
    within("ours are done", futures_util::future::join_all(ours.iter().map(|one| count(one, "m", &file))))
        .await;
    for worker in &mut theirs {
        assert_eq!(within("theirs are done", worker.line()).await.unwrap(), "counted");
    }
    let all = TURNS * (ours.len() + theirs.len());
    assert_eq!(fs::read_to_string(&file).unwrap().trim(), all.to_string());
}

/// Whether any client watches the node of `claim`, which shows that it is waiting for that claim.
fn is_watched(fixture: &Fixture, claim: &Claim) -> bool {
    let id = claim.id.to_string();
    let watched = fixture.server.ask("wchp").unwrap();
    watched.lines().any(|path| path.starts_with(&fixture.chroot) && path.replace('-', "").contains(&id))
}

/// For each kind of lock, the foreign client holds it while leasehold waits, and then the other way round.
async fn both_ways(fixture: &Fixture, worker: &mut Worker) {
    let (all, writer) = ((1, 1), (i32::MAX as u32, i32::MAX as u32));
    let reader = (1, i32::MAX as u32);
    let engine = open(&fixture.url()).await;
    let cases = [
        ("mutex", all, false),
        ("read", writer, false),
        ("write", reader, false),
        ("write", writer, false),
        ("read", reader, true),
    ];
    for (id, (kind, shares, together)) in (1..).zip(cases) {
        let claim = share("m", id, shares);
        assert_eq!(send_command(worker, &format!("acquire {kind}")).await, format!("acquired {kind}"));
        let joined = engine.join_one(&claim).await;
        assert_eq!(matches!(joined, Standing::Held { .. }), together, "{shares:?} behind {kind}: {joined:?}");
        assert_eq!(send_command(worker, &format!("release {kind}")).await, format!("released {kind}"));
        within("ours is let in", async {
            while !matches!(engine.look(&claim).await, Standing::Held { .. }) {
                pause().await;
            }
        })
        .await;
        worker.say(&format!("acquire {kind}")).unwrap();
        if !together {
            within("theirs waits for ours", async {
                while !is_watched(fixture, &claim) {
                    pause().await;
                }
            })
            .await;
            engine.release(&claim).await;
        }
        assert_eq!(within("theirs is let in", worker.line()).await.unwrap(), format!("acquired {kind}"));
        assert_eq!(send_command(worker, &format!("release {kind}")).await, format!("released {kind}"));
        if together {
            engine.release(&claim).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a foreign client"]
async fn curators_locks_and_ours_exclude_each_other() {
    let fixture = Fixture::new();
    let java = Java::compile(&[Java::CURATOR]).unwrap();
    let mut first = curator(&java, &fixture, "m").await;
    both_ways(&fixture, &mut first).await;
    let second = curator(&java, &fixture, "m").await;
    all_count(&fixture, vec![first, second]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a foreign client"]
async fn kazoos_locks_and_ours_exclude_each_other() {
    let fixture = Fixture::new();
    let mut first = kazoo(&fixture, "m").await;
    both_ways(&fixture, &mut first).await;
    let second = kazoo(&fixture, "m").await;
    all_count(&fixture, vec![first, second]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a foreign client"]
async fn a_foreign_holders_zxid_lies_between_the_surrounding_tokens() {
    let fixture = Fixture::new();
    let (engine, bare) = (open(&fixture.url()).await, bare(&fixture.url()).await);
    let mut worker = kazoo(&fixture, "m").await;
    let (before, after) = (claim("m", 1), claim("m", 2));
    let first = token(&engine.join_one(&before).await);
    engine.release(&before).await;
    send_command(&mut worker, "acquire mutex").await;
    let theirs = children(&bare, &format!("{}/m", fixture.chroot)).await;
    let stat = bare.check_stat(&format!("{}/m/{}", fixture.chroot, theirs[0])).await.unwrap().unwrap();
    send_command(&mut worker, "release mutex").await;
    let second = token(&engine.join_one(&after).await);
    let theirs = u64::try_from(stat.czxid).unwrap();
    assert!(first.get() < theirs && theirs < second.get());
}
