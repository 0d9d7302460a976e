//! Locks are renewed while one of the application's tasks blocks its thread.

use std::thread;
use std::time::Duration;

use leasehold::{Client, Env, Guard, Lease};
use tokio::runtime::{Builder, Runtime};

/// The TTL, unless the engine's shortest is longer.
const TTL: Duration = Duration::from_secs(6);

/// Blocks the thread until the lease has been renewed; `false` if it ends first.
fn block_until_renewed(lease: &Lease) -> bool {
    let first = lease.deadline();
    while lease.is_valid() && lease.deadline() < first + TTL / 6 {
        thread::sleep(Duration::from_millis(20));
    }
    lease.is_valid()
}

async fn lock(locks: &Client, name: &str) -> Guard {
    locks.mutex(name).unwrap().ttl(TTL.max(locks.info().ttl_min)).lock().await.unwrap()
}

/// What the task does last before it blocks. Each can wake a task of the client on the same worker.
#[derive(Clone, Copy, Debug)]
enum LastStep {
    Lock,
    Release,
    DropGuard,
    Sleep,
}

/// Whether a lock survives when its task blocks after this step.
async fn survives(locks: Client, step: LastStep) -> bool {
    let other = lock(&locks, &format!("other {}", Env::system().rng.next())).await;
    let kept = lock(&locks, &format!("kept {}", other.id())).await;
    match step {
        LastStep::Lock => {}
        LastStep::Release => other.release().await.unwrap(),
        LastStep::DropGuard => drop(other),
        LastStep::Sleep => locks.clock().sleep_until(locks.clock().now() + TTL / 60).await,
    }
    block_until_renewed(&kept)
}

/// Runs every step at once, each on its own runtime, and returns those that lost the lock.
fn steps_that_lose(run: impl Fn(LastStep) -> bool + Sync) -> Vec<LastStep> {
    let steps = [LastStep::Lock, LastStep::Release, LastStep::DropGuard, LastStep::Sleep];
    let run = &run;
    thread::scope(|scope| {
        let runs = steps.map(|step| scope.spawn(move || (!run(step)).then_some(step)));
        runs.into_iter().filter_map(|run| run.join().unwrap()).collect()
    })
}

fn runtime(builder: &mut Builder) -> Runtime {
    builder.enable_all().build().unwrap()
}

fn one_blocked_worker_costs_no_lock(url: &str) {
    let lost = steps_that_lose(|step| {
        let runtime = runtime(Builder::new_multi_thread().worker_threads(4));
        let locks = runtime.block_on(leasehold::connect(url).into_future()).unwrap();
        runtime.block_on(runtime.spawn(survives(locks, step))).unwrap()
    });
    assert!(lost.is_empty(), "lost after {lost:?}");
}

fn own_thread_survives_a_blocked_runtime(url: &str) {
    let lost = steps_that_lose(|step| {
        runtime(&mut Builder::new_current_thread())
            .block_on(async { survives(leasehold::connect(url).own_thread().await.unwrap(), step).await })
    });
    assert!(lost.is_empty(), "lost after {lost:?}");
}

fn check(url: &str) {
    one_blocked_worker_costs_no_lock(url);
    own_thread_survives_a_blocked_runtime(url);
}

#[test]
fn memory() {
    check("memory:");
}

#[test]
#[cfg(feature = "redis")]
fn redis() {
    check(&leasehold_testkit::redis::Redis::start().unwrap().url());
}

#[test]
#[cfg(feature = "sqlite")]
fn sqlite() {
    let directory = tempfile::tempdir().unwrap();
    check(&format!("sqlite:{}", directory.path().join("locks.db").display()));
}

#[test]
#[cfg(feature = "postgres")]
#[ignore = "long: repeats the Redis case on another engine"]
fn postgres() {
    let server = leasehold_testkit::postgres::Postgres::start().unwrap();
    check(&server.url());
    check(&server.url().replacen("postgres:", "postgres+advisory:", 1));
}

#[test]
#[cfg(feature = "mysql")]
#[ignore = "long: repeats the Redis case on another engine"]
fn mysql() {
    let server = leasehold_testkit::mariadb::MariaDb::start().unwrap();
    check(&server.url());
    check(&server.url().replacen("mysql:", "mysql+getlock:", 1));
}

#[test]
#[cfg(feature = "etcd")]
#[ignore = "long: repeats the Redis case on another engine"]
fn etcd() {
    check(&leasehold_testkit::etcd::Etcd::start().unwrap().url());
}

#[test]
#[cfg(feature = "zookeeper")]
#[ignore = "long: repeats the Redis case on another engine"]
fn zookeeper() {
    check(&leasehold_testkit::zookeeper::ZooKeeper::start().unwrap().url());
}

#[test]
#[cfg(feature = "consul")]
#[ignore = "long: repeats the Redis case on another engine"]
fn consul() {
    check(&leasehold_testkit::consul::Consul::start().unwrap().url());
}

#[test]
#[cfg(feature = "redlock")]
#[ignore = "long: repeats the Redis case on another engine"]
fn redlock() {
    use leasehold_testkit::redis::{Kind, Redis, Servers};
    check(&Servers::start(Kind::Five, &Redis::builder()).unwrap().url());
}
