//! The database is killed while locks are held and waited for.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::StreamExt;
use leasehold_core::claim::{Leave, Manner};
use leasehold_core::clock::BootClock;
use leasehold_core::{Client, Clock, Engine, Hint, Mutex, Refresh, Result};
use leasehold_testkit::crash::{a_lost_hold_is_fenced, failover_keeps_holder_and_waiter, holds_survive};
use leasehold_testkit::postgres::Postgres as Server;
use leasehold_testkit::time::{self, SkewedClock};
use tokio::task::JoinSet;

use crate::support::*;

const LOCKS: u128 = 200;
/// How often locks change hands between two crashes, at least; as often again while the earlier visitors go.
const TURNS: u64 = 1000;

#[tokio::test]
#[ignore = "long: crash test"]
async fn no_acknowledged_hold_is_given_away_by_a_crash() {
    let server = Server::builder().option("synchronous_commit", "off").start().unwrap();
    let url = server.url();
    let highest = holds_survive(&server, async || open(&url).await).await;
    assert!(token(&open(&url).await.join_one(claim("another", 9)).await) > highest);
}

#[tokio::test]
async fn who_holds_by_a_release_that_a_crash_undoes_goes_on() {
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
    // Nothing from here on waits for the disk: their places are there already, or lost.
    let releases: Vec<_> =
        (0..LOCKS).map(|n| Leave { claim: key(&name(n), 1000 + n), manner: Manner::Release }).collect();
    let releasing = engine.leave(&releases);
    let mut held = Vec::new();
    for n in 0..LOCKS {
        let hint = within("the next one is told", engine.watch(&key(&name(n), 2000 + n)).next()).await;
        let Some(Hint::Held(told)) = hint else { panic!("{hint:?}") };
        held.push(told);
    }
    server.kill().unwrap();
    drop(releasing);
    server.restart().unwrap();

    // All at once: those who wait have not been heard of since they came.
    let newcomer = open(&server.url()).await;
    for standing in newcomer.join(&claims(3000)).await {
        assert!(ahead(&standing.unwrap()) >= 1);
    }
    let asks: Vec<_> = claims(2000)
        .iter()
        .map(|claim| Refresh { claim: claim.key(), ttl: claim.ttl, raise: None })
        .collect();
    let standings = ask(async || engine.refresh(&asks).await.into_iter().collect::<Result<Vec<_>>>()).await;
    assert_eq!(standings.iter().map(token).collect::<Vec<_>>(), held);
}

/// What a lock protects: whether somebody is in there, and the highest token that was.
#[derive(Default)]
struct Room {
    inside: AtomicBool,
    highest: AtomicU64,
    /// Two were in there at once.
    clash: AtomicBool,
    /// Somebody stood still in there until its time was over: then another may come in.
    late: AtomicBool,
}

impl Room {
    /// Goes in and out again as often as it gets the lock, until there was `enough` of that.
    async fn visit(
        rooms: Arc<Vec<Self>>,
        n: usize,
        lock: Mutex,
        turns: Arc<AtomicU64>,
        enough: Arc<AtomicBool>,
    ) {
        let room = &rooms[n];
        while !enough.load(Ordering::Relaxed) {
            // While the database is down, and for as long as it then takes, there is no answer.
            let guard = match lock.lock().await {
                Err(e) if e.is_transient() => continue,
                got => got.unwrap(),
            };
            room.clash.fetch_or(room.inside.swap(true, Ordering::SeqCst), Ordering::SeqCst);
            let (token, last) =
                (guard.token().get(), room.highest.fetch_max(guard.token().get(), Ordering::SeqCst));
            tokio::task::yield_now().await;
            room.inside.store(false, Ordering::SeqCst);
            room.late.fetch_or(!guard.is_valid(), Ordering::SeqCst);
            assert!(last < token || !guard.is_valid(), "lock {n}: token {token} after {last}");
            drop(guard.release().await);
            turns.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Those who came after the same crash.
#[derive(Default)]
struct Visitors {
    tasks: JoinSet<()>,
    /// Whether they shall come no more.
    enough: Arc<AtomicBool>,
}

impl Visitors {
    async fn go(mut self) {
        self.enough.store(true, Ordering::Relaxed);
        while let Some(done) = within("all have had their turns", self.tasks.join_next()).await {
            done.unwrap();
        }
    }
}

/// Awaits so many turns from now on.
async fn go_round(turns: &AtomicU64) {
    let enough = turns.load(Ordering::Relaxed) + TURNS;
    within("locks go round", async {
        while turns.load(Ordering::Relaxed) < enough {
            BootClock.sleep_until(BootClock.now() + SECOND / 20).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: crash test"]
async fn a_crash_while_locks_go_round_lets_nobody_in_beside_a_holder() {
    let server = Server::start().unwrap();
    let rooms: Arc<Vec<Room>> = Arc::new((0..LOCKS).map(|_| Room::default()).collect());
    let turns = Arc::new(AtomicU64::new(0));
    let newcomer = async || {
        // After a crash it may take the database a while.
        let engine = ask(async || try_open(&server.url()).await).await;
        Client::builder(engine).ttl(5 * SECOND).spawn().unwrap()
    };
    let mut before = Visitors::default();
    for _ in 0..3 {
        // Newcomers each time: nobody waits in their stead.
        let (one, two) = (newcomer().await, newcomer().await);
        let mut visitors = Visitors::default();
        for n in 0..rooms.len() {
            // Two neighbours of one client, between whom a lock goes without a word of the database, and one of another.
            for locks in [&one, &one, &two] {
                let lock = locks.mutex(&format!("round {n}")).unwrap();
                let visit = Room::visit(rooms.clone(), n, lock, turns.clone(), visitors.enough.clone());
                visitors.tasks.spawn(visit);
            }
        }
        go_round(&turns).await;
        // They have met the newcomers. Did they stay, there would be more after each crash than a busy machine can serve.
        before.go().await;
        server.kill().unwrap();
        server.restart().unwrap();
        before = visitors;
    }
    go_round(&turns).await;
    before.go().await;
    for (n, room) in rooms.iter().enumerate() {
        assert!(
            !room.clash.load(Ordering::SeqCst) || room.late.load(Ordering::SeqCst),
            "lock {n}: two at once"
        );
    }
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn after_a_fail_over_who_holds_and_who_waits_go_on_at_the_new_primary() {
    let primary = Server::start().unwrap();
    let standby = Server::builder().start_standby_of(&primary).unwrap();
    let both = primary.url().replace('@', &format!("@{},", standby.addr()));
    let locks = client(&both, 30 * SECOND).await;
    let fail_over = || {
        primary.kill().unwrap();
        assert_eq!(standby.sql("SELECT pg_promote()").unwrap(), "t");
    };
    let (_, _next) = failover_keeps_holder_and_waiter(&locks, |query| standby.sql(query), fail_over).await;
    // The release may still be on its way: the next one need not wait for it.
    until_query(&standby, "SELECT count(*) FROM leasehold_claim", "1").await;
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_fail_over_that_loses_a_hold_lets_another_in_and_a_fence_refuses_the_first() {
    let primary = Server::start().unwrap();
    let standby = Server::builder().start_standby_of(&primary).unwrap();
    let both = primary.url().replace('@', &format!("@{},", standby.addr()));
    // The first asks again after 200 s: it believes as long as that.
    let (first, second) = (client(&both, 600 * SECOND).await, client(&both, 600 * SECOND).await);
    let seen = "SELECT count(*) FROM distributed_locks";
    let at_standby = async |query: &str, answer: &str| {
        until("the standby is so far", async || standby.sql(query).is_ok_and(|said| said == answer)).await;
    };
    at_standby(seen, "0").await;
    standby.sql("ALTER SYSTEM SET primary_conninfo = ''").unwrap();
    standby.sql("SELECT pg_reload_conf()").unwrap();
    at_standby("SELECT count(*) FROM pg_stat_wal_receiver", "0").await;

    // A sequence is written down some numbers ahead; the hold's token is beyond what the standby has of it.
    primary.sql("SELECT nextval('leasehold_token') FROM generate_series(1, 100)").unwrap();
    let lose = || {
        primary.kill().unwrap();
        assert_eq!(standby.sql("SELECT pg_promote()").unwrap(), "t");
        assert_eq!(standby.sql(seen).unwrap(), "0", "the hold is lost");
    };
    a_lost_hold_is_fenced(&first, &second, lose).await;
}
