//! leasehold processes and processes of other lock libraries increment one number under the same lock. No update may be
//! lost.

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
/// The number of processes for each library.
const WORKERS_PER_LIBRARY: usize = 4;

/// The commands for the worker processes: increment the number under the lock, or without it.
const INCREMENT: &str = "increment lock:r";
const INCREMENT_UNLOCKED: &str = "trespass lock:r";

const LONG: Duration = Duration::from_secs(3600);

fn main() -> ExitCode {
    let trials = trials![
        redis_py_and_leasehold_processes_lose_no_update,
        rslock_and_leasehold_processes_lose_no_update
    ];
    // The tests are ignored by default, because they need other libraries. `.ci/long` runs them.
    leasehold_testkit::trial::main(
        worker_main,
        trials.into_iter().map(|trial| trial.with_ignored_flag(true).with_kind("long")).collect(),
    )
}

async fn redis_py_and_leasehold_processes_lose_no_update() {
    let server = Server::start().unwrap();
    increment_concurrently(&server, || {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/foreign.py");
        Worker::spawn(Command::new(python().unwrap()).arg(script).arg(server.url())).unwrap()
    })
    .await;
}

async fn rslock_and_leasehold_processes_lose_no_update() {
    let server = Server::start().unwrap();
    increment_concurrently(&server, || start("rslock", &server)).await;
}

/// Runs workers of both libraries, each of which increments the number under its own library's lock.
async fn increment_concurrently(server: &Server, theirs: impl Fn() -> Worker) {
    let mut all: Vec<Worker> =
        (0..WORKERS_PER_LIBRARY).flat_map(|_| [start("ours", server), theirs()]).collect();
    let number = || server.command(["GET", "number"]).unwrap().int();
    server.command(["SET", "number", "0"]).unwrap();
    for _ in 0..TURNS {
        turn(&mut all, INCREMENT).await;
    }
    assert_eq!(number(), (2 * WORKERS_PER_LIBRARY * TURNS) as i64);
    assert_eq!(server.command(["KEYS", "lock:*"]).unwrap().list(), [], "nothing is left");
    // A control, to show that the locks prevented lost updates: without them, two workers soon lose one.
    within("one is lost", async {
        let mut expected = number();
        while number() == expected {
            turn(&mut all[..2], INCREMENT_UNLOCKED).await;
            expected += 2;
        }
    })
    .await;
}

/// Makes all workers run this command once, concurrently. Only the first turn may not be concurrent, because some
/// workers are still starting.
async fn turn(all: &mut [Worker], command: &str) {
    for worker in &mut *all {
        worker.say(command).unwrap();
    }
    for worker in all {
        assert_eq!(worker.line().await.unwrap(), "turn");
    }
}

/// Starts this program again as a worker process, which increments the number on each command.
fn start(kind: &str, server: &Server) -> Worker {
    Worker::another([kind, &server.url()]).unwrap()
}

/// The main function of a worker process that [`start`] has started.
fn worker_main(arguments: &[String]) {
    let [kind, url] = arguments else { panic!("what is {arguments:?}?") };
    let mut commands = die_with_parent();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let server = redis::Client::open(url.as_str()).unwrap();
        let mut server = server.get_multiplexed_async_connection().await.unwrap();
        let config = Config::from_url(EngineUrl::parse(url).unwrap()).unwrap();
        let engine = Redis::open(config, Env::system()).await.unwrap();
        let ours = Client::builder(engine).ttl(LONG).spawn().unwrap().mutex("r").unwrap();
        let mut rslock = LockManager::new(vec![url.clone()]);
        rslock.set_retry(3, Duration::from_millis(20));
        while let Some(command) = commands.recv().await {
            if command == INCREMENT_UNLOCKED {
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

/// Increments with a separate read and write, so that concurrent callers lose updates.
async fn increment(server: &mut MultiplexedConnection) {
    let number: u64 = redis::cmd("GET").arg("number").query_async(server).await.unwrap();
    let () = redis::cmd("SET").arg("number").arg(number + 1).query_async(server).await.unwrap();
}
