//! The database is killed while locks are held and waited for.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::StreamExt;
use leasehold_core::claim::{Leave, Manner};
use leasehold_core::clock::BootClock;
use leasehold_core::{Client, Clock, Engine, Hint, Mutex, Refresh, Result};
use leasehold_testkit::crash::{failover_keeps_holder_and_waiter, holds_survive};
use leasehold_testkit::postgres::Postgres as Server;
use leasehold_testkit::time::{self, SkewedClock};
use tokio::task::JoinSet;

use crate::support::*;

const LOCKS: u128 = 200;
/// The minimum number of acquisitions between two crashes.
const TURNS: u64 = 1000;

#[tokio::test]
#[ignore = "long: crash test"]
async fn acknowledged_holds_survive_a_crash() {
    let server = Server::builder().option("synchronous_commit", "off").start().unwrap();
    let url = server.url();
    let highest = holds_survive(&server, async || open(&url).await).await;
    assert!(token(&open(&url).await.join_one(claim("another", 9)).await) > highest);
}

#[tokio::test]
async fn a_local_handoff_survives_a_crash_that_undoes_the_release() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    // The engine forgets a local handoff after a waiter's TTL, and a restart on a busy machine can take longer than that.
    let slow = time::env(&Arc::new(SkewedClock::slowed(25)));
    let engine = try_open_in(&server.url(), slow).await.unwrap();
    let name = |n: u128| format!("lock {n}");
    let claims = |from: u128| (0..LOCKS).map(|n| claim(&name(n), from + n)).collect::<Vec<_>>();
    for answer in engine.join(&claims(1000)).await {
        token(&answer.unwrap());
    }
    for answer in engine.join(&claims(2000)).await {
        assert_eq!(ahead(&answer.unwrap()), 1);
    }
    // No request from here on waits for the disk. The waiters' positions are already durable, but the crash may lose the
    // releases.
    let releases: Vec<_> =
        (0..LOCKS).map(|n| Leave { claim: key(&name(n), 1000 + n), manner: Manner::Release }).collect();
    let releasing = engine.leave(&releases);
    let mut held = Vec::new();
    for n in 0..LOCKS {
        let hint = within("the next one is told", engine.watch(&key(&name(n), 2000 + n)).next()).await;
        let Some(Hint::Held(token)) = hint else { panic!("{hint:?}") };
        held.push(token);
    }
    server.kill().unwrap();
    drop(releasing);
    server.restart().unwrap();

    // Send everything in one batch, because the waiters have not been renewed since they joined and would soon expire.
    let newcomer = open(&server.url()).await;
    for standing in newcomer.join(&claims(3000)).await {
        assert!(ahead(&standing.unwrap()) >= 1);
    }
    let renewals: Vec<_> = claims(2000)
        .iter()
        .map(|claim| Refresh { claim: claim.key(), ttl: claim.ttl, raise: None })
        .collect();
    let standings =
        ask(async || engine.refresh(&renewals).await.into_iter().collect::<Result<Vec<_>>>()).await;
    assert_eq!(standings.iter().map(token).collect::<Vec<_>>(), held);
}

/// The resource that a lock protects. It records whether a holder is using it, and the highest token that it has seen.
#[derive(Default)]
struct Resource {
    inside: AtomicBool,
    highest: AtomicU64,
    /// Whether two holders have used the resource at the same time.
    overlapped: AtomicBool,
    /// Whether a holder's lease ran out while it used the resource. Another holder may then legitimately overlap with it.
    expired: AtomicBool,
}

impl Resource {
    /// Repeatedly takes the lock, uses the resource and releases the lock, until `stop` is set.
    async fn work(
        resources: Arc<Vec<Self>>,
        n: usize,
        lock: Mutex,
        turns: Arc<AtomicU64>,
        stop: Arc<AtomicBool>,
    ) {
        let resource = &resources[n];
        while !stop.load(Ordering::Relaxed) {
            // Requests fail while the database is down or recovering, so retry them.
            let guard = match lock.lock().await {
                Err(e) if e.is_transient() => continue,
                got => got.unwrap(),
            };
            resource.overlapped.fetch_or(resource.inside.swap(true, Ordering::SeqCst), Ordering::SeqCst);
            let (token, last) =
                (guard.token().get(), resource.highest.fetch_max(guard.token().get(), Ordering::SeqCst));
            tokio::task::yield_now().await;
            resource.inside.store(false, Ordering::SeqCst);
            resource.expired.fetch_or(!guard.is_valid(), Ordering::SeqCst);
            assert!(last < token || !guard.is_valid(), "lock {n}: token {token} after {last}");
            drop(guard.release().await);
            turns.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The tasks that were started after the same crash.
#[derive(Default)]
struct Workers {
    tasks: JoinSet<()>,
    /// Tells the tasks to stop.
    stop: Arc<AtomicBool>,
}

impl Workers {
    async fn finish(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(done) = within("all have had their turns", self.tasks.join_next()).await {
            done.unwrap();
        }
    }
}

/// Waits until [`TURNS`] more acquisitions have happened.
async fn await_turns(turns: &AtomicU64) {
    let target = turns.load(Ordering::Relaxed) + TURNS;
    within("locks go round", async {
        while turns.load(Ordering::Relaxed) < target {
            BootClock.sleep_until(BootClock.now() + SECOND / 20).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: crash test"]
async fn crashes_under_contention_never_admit_two_holders() {
    let server = Server::start().unwrap();
    let resources: Arc<Vec<Resource>> = Arc::new((0..LOCKS).map(|_| Resource::default()).collect());
    let turns = Arc::new(AtomicU64::new(0));
    let newcomer = async || {
        // Retry, because the database may still be recovering from the crash.
        let engine = ask(async || try_open(&server.url()).await).await;
        Client::builder(engine).ttl(5 * SECOND).spawn().unwrap()
    };
    let mut before = Workers::default();
    for _ in 0..3 {
        // Use new clients in each round, so that they have no claims from before the crash.
        let (one, two) = (newcomer().await, newcomer().await);
        let mut workers = Workers::default();
        for n in 0..resources.len() {
            // Two tasks of one client, which pass the lock by local handoff, and one task of another client.
            for locks in [&one, &one, &two] {
                let lock = locks.mutex(&format!("round {n}")).unwrap();
                let work = Resource::work(resources.clone(), n, lock, turns.clone(), workers.stop.clone());
                workers.tasks.spawn(work);
            }
        }
        await_turns(&turns).await;
        // The previous round's tasks have now competed with the new ones. Stop them, because otherwise the load would grow
        // with each crash beyond what a busy machine can serve.
        before.finish().await;
        server.kill().unwrap();
        server.restart().unwrap();
        before = workers;
    }
    await_turns(&turns).await;
    before.finish().await;
    for (n, resource) in resources.iter().enumerate() {
        assert!(
            !resource.overlapped.load(Ordering::SeqCst) || resource.expired.load(Ordering::SeqCst),
            "lock {n}: two at once"
        );
    }
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn holders_and_waiters_continue_after_a_failover() {
    let primary = Server::start().unwrap();
    let standby = Server::builder().start_standby_of(&primary).unwrap();
    let both = primary.url().replace('@', &format!("@{},", standby.addr()));
    let locks = client(&both, 30 * SECOND).await;
    let fail_over = || {
        primary.kill().unwrap();
        assert_eq!(standby.sql("SELECT pg_promote()").unwrap(), "t");
    };
    let (_, _next) = failover_keeps_holder_and_waiter(&locks, |query| standby.sql(query), fail_over).await;
    // The release may still be in flight, because a local handoff does not wait for it.
    until_query(&standby, "SELECT count(*) FROM leasehold_claim", "1").await;
}
