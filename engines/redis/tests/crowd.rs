//! Processes of ours among those of other clients, all of which increment one number: nobody's update is lost.

use std::process::{Command, ExitCode};
use std::time::Duration;

use leasehold_core::url::EngineUrl;
use leasehold_core::{Client, Env};
use leasehold_redis::{Config, Redis};
use leasehold_testkit::events::within;
use leasehold_testkit::redis::Redis as Server;
use leasehold_testkit::{Worker, die_with_parent, python, trials};
use redis::aio::MultiplexedConnection;
use rslock::LockManager;

/// How often each process increments the number.
const TURNS: usize = 15;
/// How many there are of each kind.
const EACH: usize = 4;

/// What they are told: to increment it under the lock, or as if there were none.
const INCREMENT: &str = "increment lock:r";
const TRESPASS: &str = "trespass lock:r";

const LONG: Duration = Duration::from_secs(3600);

fn main() -> ExitCode {
    let trials = trials![
        processes_of_redis_py_and_of_ours_lose_no_update,
        processes_of_rslock_and_of_ours_lose_no_update
    ];
    // Foreign clients are left to `.ci/long`.
    leasehold_testkit::trial::main(
        another,
        trials.into_iter().map(|trial| trial.with_ignored_flag(true)).collect(),
    )
}

async fn processes_of_redis_py_and_of_ours_lose_no_update() {
    let server = Server::start().unwrap();
    crowd(&server, || {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/foreign.py");
        Worker::spawn(Command::new(python().unwrap()).arg(script).arg(server.url())).unwrap()
    })
    .await;
}

async fn processes_of_rslock_and_of_ours_lose_no_update() {
    let server = Server::start().unwrap();
    crowd(&server, || start("rslock", &server)).await;
}

/// All increment a number, each under its own kind of lock.
async fn crowd(server: &Server, theirs: impl Fn() -> Worker) {
    let mut all: Vec<Worker> = (0..EACH).flat_map(|_| [start("ours", server), theirs()]).collect();
    let number = || server.command(["GET", "number"]).unwrap().int();
    server.command(["SET", "number", "0"]).unwrap();
    for _ in 0..TURNS {
        turn(&mut all, INCREMENT).await;
    }
    assert_eq!(number(), (2 * EACH * TURNS) as i64);
    assert_eq!(server.command(["KEYS", "lock:*"]).unwrap().list(), [], "nothing is left");
    // It was the locks: without them one of each kind soon lose an update.
    within("one is lost", async {
        let mut both = number();
        while number() == both {
            turn(&mut all[..2], TRESPASS).await;
            both += 2;
        }
    })
    .await;
}

/// All do this once, at the same time: but for the first turn, before which some are not up yet.
async fn turn(all: &mut [Worker], what: &str) {
    for worker in &mut *all {
        worker.say(what).unwrap();
    }
    for worker in all {
        assert_eq!(worker.line().await.unwrap(), "turn");
    }
}

/// This program as another process that increments the number whenever it is told to.
fn start(kind: &str, server: &Server) -> Worker {
    Worker::another([kind, &server.url()]).unwrap()
}

/// What [`start`] starts.
fn another(arguments: &[String]) {
    let [kind, url] = arguments else { panic!("what is {arguments:?}?") };
    let mut said = die_with_parent();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let server = redis::Client::open(url.as_str()).unwrap();
        let mut server = server.get_multiplexed_async_connection().await.unwrap();
        let config = Config::from_url(EngineUrl::parse(url).unwrap()).unwrap();
        let engine = Redis::open(config, Env::system()).await.unwrap();
        let ours = Client::builder(engine).ttl(LONG).spawn().unwrap().mutex("r").unwrap();
        let mut rslock = LockManager::new(vec![url.clone()]);
        rslock.set_retry(3, Duration::from_millis(20));
        while let Some(what) = said.recv().await {
            if what == TRESPASS {
                increment(&mut server).await;
            } else if kind == "ours" {
                let guard = ours.lock().await.unwrap();
                increment(&mut server).await;
                guard.release().await.unwrap();
            } else {
                let lock = rslock.acquire_no_guard("lock:r", LONG).await.unwrap();
                increment(&mut server).await;
                rslock.unlock(&lock).await;
            }
            say("turn");
        }
    });
}

#[expect(clippy::print_stdout, reason = "it talks to its parent")]
fn say(line: &str) {
    println!("{line}");
}

/// Reads and writes: whoever is not alone loses an update.
async fn increment(server: &mut MultiplexedConnection) {
    let number: u64 = redis::cmd("GET").arg("number").query_async(server).await.unwrap();
    let () = redis::cmd("SET").arg("number").arg(number + 1).query_async(server).await.unwrap();
}
