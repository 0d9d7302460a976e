//! Failovers of an SQL database with real replicas. [`sql_failover_tests!`](crate::sql_failover_tests) makes tests of them.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use leasehold_core::claim::Manner;
use leasehold_core::engine::Refusal;
use leasehold_core::job::Ran;
use leasehold_core::{Claim, Client, Engine, Env, Guard, Query, Standing, Token};
use leasehold_fence::Memory as Fence;

use crate::events::{SECOND, ask, until, within};
use crate::proxy::{Proxy, Way};
use crate::requests::{One, ahead, claim, key, token};
use crate::server::Server;
use crate::time::{self, SkewedClock};

/// With this TTL no renewal is due during a test, so only an alarm causes one.
const TTL: Duration = Duration::from_secs(3600);

/// One kind of database. Each function panics if it fails.
pub trait Database {
    /// A running server.
    type Server: Deref<Target = Server>;
    /// Its engine.
    type Engine: Engine;
    /// A query that returns 1 if a pause has been stored, and otherwise 0.
    const PAUSES: &str;
    /// Statements that end the pause.
    const END_PAUSE: &str;

    /// Starts a primary that has the lock tables.
    fn primary() -> Self::Server;
    /// Starts an asynchronous replica.
    fn replica(primary: &Self::Server) -> Self::Server;
    /// Opens an engine on these servers, as a user that has only the documented rights.
    fn open(servers: &[SocketAddr], env: Env) -> impl Future<Output = Self::Engine>;
    /// Runs statements as the administrator.
    fn sql(server: &Self::Server, statements: &str) -> String;
    /// Returns once the replica has applied all that the primary has committed.
    fn catch_up(replica: &Self::Server, primary: &Self::Server) -> impl Future<Output = ()>;
    /// Returns once the replica receives nothing more.
    fn stall(replica: &Self::Server) -> impl Future<Output = ()>;
    /// Stops a primary so that its replicas have all of its commits.
    fn shut_down(primary: &Self::Server, replicas: &[Self::Server]) -> impl Future<Output = ()>;
    /// Kills a server.
    fn kill(server: &Self::Server);
    /// Makes a replica the primary.
    fn promote(replica: &Self::Server);
}

/// Defines the tests of this module for a [`Database`].
#[macro_export]
macro_rules! sql_failover_tests {
    ($database:ty) => {
        $crate::sql_failover_tests! { $database:
            a_holder_renews_when_its_connection_is_back_and_idle_clients_send_nothing,
            a_crash_with_a_lagging_replica_starts_the_pause,
            #[ignore = "long: crash test"] a_restart_after_an_operator_has_ended_a_claim_starts_no_pause,
            #[ignore = "long: crash test"] reservations_and_their_ends_survive_a_crash,
            #[ignore = "long: needs a cluster"] a_planned_switch_keeps_everything,
            #[ignore = "long: needs a cluster"] a_planned_switch_with_two_replicas_keeps_everything,
            #[ignore = "long: needs a cluster"] a_claim_that_has_expired_or_left_elsewhere_starts_no_pause,
            #[ignore = "long: needs a cluster"] a_waiter_whose_claim_was_lost_starts_the_pause,
            #[ignore = "long: needs a cluster"] a_waiter_whose_claim_has_ended_lets_the_holder_go_first,
            #[ignore = "long: needs a cluster"] a_partition_loses_only_what_the_replica_lacks,
        }
    };
    ($database:ty: $($(#[$mark:meta])* $name:ident,)+) => {$(
        #[tokio::test]
        $(#[$mark])*
        async fn $name() {
            $crate::sql_failover::$name::<$database>().await;
        }
    )+};
}

async fn client<D: Database>(servers: &[SocketAddr]) -> Client {
    Client::builder(D::open(servers, Env::system()).await).ttl(TTL).spawn().unwrap()
}

async fn lock(client: &Client, name: &str) -> Guard {
    let mutex = client.mutex(name).unwrap();
    ask(async || mutex.lock().await).await
}

/// Whether a try of this lock is refused. A try that is granted stays held.
async fn is_busy(engine: &(impl Engine + ?Sized), name: &str) -> bool {
    let claims = [claim(name, Env::system().rng.next())];
    ask(async || engine.try_claim(&claims).await.remove(0)).await == Standing::Refused(Refusal::Busy)
}

fn is_paused<D: Database>(server: &D::Server) -> bool {
    D::sql(server, D::PAUSES) != "0"
}

/// A primary, a replica that has caught up, and their addresses.
async fn pair<D: Database>() -> (D::Server, D::Server, [SocketAddr; 2]) {
    let primary = D::primary();
    let replica = D::replica(&primary);
    D::catch_up(&replica, &primary).await;
    let addresses = [primary.addr(), replica.addr()];
    (primary, replica, addresses)
}

/// Calls a job whose name is also its key, and returns whether it ran.
async fn runs_job(client: &Client, name: &str) -> bool {
    let job = client.job(name).unwrap().once_for(name);
    let ran = ask(async || job.run(|_| async { Ok::<_, std::io::Error>(()) }).await).await;
    matches!(ran, Ran::Here { .. })
}

/// A reservation that stands, one that has been ended, and a job that is done.
struct Records {
    kept: Token,
    ended: Token,
}

impl Records {
    async fn make(client: &Client) -> Self {
        assert!(runs_job(client, "job").await);
        let [kept, ended] = ["kept", "ended"].map(|name| client.mutex(name).unwrap());
        let records = Self {
            kept: kept.reserve(TTL).await.unwrap().unwrap(),
            ended: ended.reserve(TTL).await.unwrap().unwrap(),
        };
        kept.extend_reservation(records.kept, 10 * TTL).await.unwrap();
        assert!(ended.end_reservation(records.ended).await.unwrap());
        records
    }

    async fn assert_unchanged(&self, client: &Client) {
        assert!(is_busy(&**client.engine(), "kept").await);
        let [kept, ended] = ["kept", "ended"].map(|name| client.mutex(name).unwrap());
        assert!(ask(async || kept.extend_reservation(self.kept, SECOND).await).await > 9 * TTL);
        assert!(!ask(async || ended.end_reservation(self.ended).await).await, "the reservation is back");
        assert!(!runs_job(client, "job").await);
    }
}

/// Connections are reset. One client holds a lock, and the other has only a reservation.
pub async fn a_holder_renews_when_its_connection_is_back_and_idle_clients_send_nothing<D: Database>() {
    let server = D::primary();
    let [busy, quiet] = [1, 2].map(|seed| Proxy::before(server.addr(), seed).unwrap());
    let (holder, idle) = (client::<D>(&[busy.addr()]).await, client::<D>(&[quiet.addr()]).await);
    idle.mutex("reserved").unwrap().reserve(TTL).await.unwrap().unwrap();
    lock(&idle, "m").await.release().await.unwrap();
    let (guard, sent) = (lock(&holder, "m").await, quiet.pieces(Way::ToServer));
    for _ in 0..2 {
        let deadline = guard.deadline();
        busy.reset();
        within("the holder renews", guard.renewed(deadline)).await;
        assert!(guard.is_valid());
        assert_eq!(quiet.pieces(Way::ToServer), sent);
        quiet.reset();
    }
}

/// The primary dies with a holder and a waiter that its replica lacks. The waiter reaches the replica only once the pause has begun,
/// because it is no different from a newcomer if the promotion outlasts its claim.
pub async fn a_crash_with_a_lagging_replica_starts_the_pause<D: Database>() {
    let (primary, replica, both) = pair::<D>().await;
    let link = Proxy::before(replica.addr(), 1).unwrap();
    link.refuse().unwrap();
    let (holder, waiter) = (client::<D>(&both).await, client::<D>(&[primary.addr(), link.addr()]).await);
    let (records, survivor) = (Records::make(&holder).await, lock(&holder, "replicated").await);
    D::catch_up(&replica, &primary).await;
    D::stall(&replica).await;
    let (first, fence) = (lock(&holder, "m").await, Fence::new());
    let alone = lock(&holder, "it's alone").await;
    let may_start = Cell::new(false);
    let waiting = async {
        let second = lock(&waiter, "m").await;
        assert!(may_start.get(), "the waiter has started before the end of the pause");
        second
    };
    let failing = async {
        let claims = "SELECT COUNT(*) FROM leasehold_claim WHERE name = 'm'";
        until("the waiter has joined", async || D::sql(&primary, claims) == "2").await;
        let deadline = survivor.deadline();
        D::kill(&primary);
        D::promote(&replica);
        within("the holder learns of its loss", first.lost()).await;
        until("the pause has begun", async || is_paused::<D>(&replica)).await;
        link.heal().unwrap();
        // A command keeps its grace period if the pause is listed as the holder.
        within("the other loss is known", alone.lost()).await;
        until("the pause is listed", async || {
            let page = ask(async || holder.inspect(Query::exactly(alone.name())).await).await;
            page.queues.iter().any(|queue| queue.claims[0].meta.owner.starts_with("leasehold pause"))
        })
        .await;
        within("the surviving lock is renewed", survivor.renewed(deadline)).await;
        until("the waiter has joined again", async || D::sql(&replica, claims) != "0").await;
        // The fast path of 0.9 on MariaDB observes the pause only through this row.
        let owner = D::sql(&replica, "SELECT owner_id FROM distributed_locks WHERE lock_name = 'm'");
        assert!(owner.starts_with("leasehold pause"), "{owner}");
        let newcomer = client::<D>(&both).await;
        assert!(newcomer.info().warnings.concat().contains("a failover lost"));
        for client in [&newcomer, &holder] {
            let name = format!("free {}", Env::system().rng.next());
            assert_eq!(ahead(&client.engine().join_one(claim(&name, 1)).await), 1);
            assert!(is_busy(&**client.engine(), &format!("{name} too")).await);
        }
        may_start.set(true);
        D::sql(&replica, D::END_PAUSE);
    };
    let (second, ()) = join(waiting, failing).await;
    assert!(survivor.is_valid());
    drop(fence.enter(&second).await.unwrap());
    assert_eq!(fence.enter(&first).await.unwrap_err().seen, second.token().get());
    records.assert_unchanged(&waiter).await;
}

/// The primary dies with a waiter that its replica lacks, and that waiter asks the replica before any holder does.
pub async fn a_waiter_whose_claim_was_lost_starts_the_pause<D: Database>() {
    let (primary, replica, both) = pair::<D>().await;
    D::stall(&replica).await;
    // By the slow clock, the promotion cannot outlast the time for which the primary has promised to keep the claim.
    let waiter = D::open(&both, time::env(&Arc::new(SkewedClock::slowed(15)))).await;
    let holder = D::open(&both, Env::system()).await;
    token(&holder.join_one(&Claim { ttl: TTL, ..claim("m", 1) }).await);
    ahead(&waiter.join_one(claim("m", 2)).await);
    D::kill(&primary);
    D::promote(&replica);
    assert_eq!(ask(async || waiter.try_refresh(&key("m", 2), TTL).await).await, Standing::Gone);
    assert_eq!(ahead(&ask(async || waiter.try_join(claim("m", 3)).await).await), 1);
}

/// The primary dies, and a replica that each commit has waited for is promoted.
pub async fn a_crash_keeps_everything<D: Database>(primary: &D::Server, replica: &D::Server) {
    let holder = client::<D>(&[primary.addr(), replica.addr()]).await;
    let guard = lock(&holder, "held").await;
    let (records, deadline) = (Records::make(&holder).await, guard.deadline());
    D::kill(primary);
    D::promote(replica);
    within("the holder renews", guard.renewed(deadline)).await;
    records.assert_unchanged(&holder).await;
    assert!(guard.is_valid() && !is_paused::<D>(replica));
}

/// One claim is evicted and another truncated, and their holders find out only after a restart of the same server.
pub async fn a_restart_after_an_operator_has_ended_a_claim_starts_no_pause<D: Database>() {
    let server = D::primary();
    let holder = client::<D>(&[server.addr()]).await;
    for truncates in [false, true] {
        let guard = lock(&holder, "m").await;
        if truncates {
            D::sql(&server, "TRUNCATE distributed_locks; TRUNCATE leasehold_claim");
        } else {
            let operator = D::open(&[server.addr()], Env::system()).await;
            operator.try_leave(&key("m", guard.id().0), Manner::Evict).await.unwrap();
        }
        D::kill(&server);
        server.restart().unwrap();
        within("the holder learns of its loss", guard.lost()).await;
        assert!(!is_busy(&**holder.engine(), &format!("free {truncates}")).await && !is_paused::<D>(&server));
    }
}

/// The server is killed right after the end of a reservation, and again right after a revocation.
pub async fn reservations_and_their_ends_survive_a_crash<D: Database>() {
    let server = D::primary();
    let crash = || {
        D::kill(&server);
        server.restart().unwrap();
    };
    let client = client::<D>(&[server.addr()]).await;
    let records = Records::make(&client).await;
    crash();
    records.assert_unchanged(&client).await;
    let revoked = Claim { ttl: TTL, ..claim("revoked", 1) };
    token(&client.engine().join_one(&revoked).await);
    client.engine().try_leave(&revoked, Manner::Revoke).await.unwrap();
    crash();
    assert_eq!(ask(async || client.engine().try_refresh(&revoked, TTL).await).await, Standing::Gone);
}

/// The primary is shut down and a replica promoted, while three clients take turns at one lock.
pub async fn a_planned_switch_keeps_everything<D: Database>() {
    planned_switch::<D>(1).await;
}

/// The primary is shut down and a replica promoted, while three clients take turns at one lock.
pub async fn a_planned_switch_with_two_replicas_keeps_everything<D: Database>() {
    planned_switch::<D>(2).await;
}

/// Promotes the last of this many replicas.
async fn planned_switch<D: Database>(replicas: usize) {
    const TURNS: usize = 30;
    let primary = D::primary();
    let replicas: Vec<_> = (0..replicas).map(|_| D::replica(&primary)).collect();
    let all: Vec<_> = [&primary].into_iter().chain(&replicas).map(|server| server.addr()).collect();
    let (holder, promoted) = (client::<D>(&all).await, replicas.last().unwrap());
    let (records, guard) = (Records::make(&holder).await, lock(&holder, "held").await);
    // Each turn adds its token when it begins, and again when it ends.
    let (history, ends_at) = (RefCell::new(Vec::new()), Cell::new(usize::MAX));
    let take_turns = async |client: Client| {
        while history.borrow().len() < ends_at.get() {
            let guard = lock(&client, "turns").await;
            history.borrow_mut().push(guard.token());
            client.clock().sleep_until(client.clock().now() + SECOND / 200).await;
            history.borrow_mut().push(guard.token());
            drop(guard.release().await);
        }
    };
    let switching = async {
        until("the clients take turns", async || history.borrow().len() >= 2 * TURNS).await;
        let deadline = guard.deadline();
        D::shut_down(&primary, &replicas).await;
        D::promote(promoted);
        ends_at.set(history.borrow().len() + 2 * TURNS);
        within("the holder renews", guard.renewed(deadline)).await;
    };
    let clients = join_all((0..3).map(|_| client::<D>(&all))).await;
    within("the turns go on", join(join_all(clients.into_iter().map(&take_turns)), switching)).await;
    let history = history.take();
    assert!(history.is_sorted() && history.chunk_by(Token::eq).all(|turn| turn.len() == 2), "{history:?}");
    assert!(guard.is_valid() && is_busy(&**holder.engine(), "held").await);
    records.assert_unchanged(&holder).await;
    // The new primary has confirmed the claim, so the switch does not explain why it is gone.
    D::sql(promoted, "TRUNCATE distributed_locks; TRUNCATE leasehold_claim");
    assert_eq!(holder.engine().look(&key("held", guard.id().0)).await, Standing::Gone);
    assert!(!is_paused::<D>(promoted));
}

/// A switch loses nothing, but two claims are missing afterwards. One has expired, and one has left through another engine, as
/// it may behind the lock service.
pub async fn a_claim_that_has_expired_or_left_elsewhere_starts_no_pause<D: Database>() {
    let (primary, replica, both) = pair::<D>().await;
    let (one, other) = (D::open(&both, Env::system()).await, D::open(&both, Env::system()).await);
    let (short, long) = (Claim { ttl: SECOND, ..claim("short", 1) }, Claim { ttl: TTL, ..claim("long", 2) });
    token(&one.join_one(&long).await);
    token(&one.join_one(&short).await);
    other.release(&long).await;
    until("the short claim has expired", async || other.names("short", 1).await.is_empty()).await;
    D::shut_down(&primary, std::slice::from_ref(&replica)).await;
    D::promote(&replica);
    assert_eq!(ask(async || one.try_refresh(&short, SECOND).await).await, Standing::Gone);
    assert!(!is_busy(&one, "long").await && !is_paused::<D>(&replica));
}

/// The failover takes so long that the waiter gives up its claim, and joins again before the holder has reconnected.
pub async fn a_waiter_whose_claim_has_ended_lets_the_holder_go_first<D: Database>() {
    let (primary, replica, both) = pair::<D>().await;
    D::stall(&replica).await;
    // The slow clock stretches the holder's head start. No client renews the holder's claim, so the test decides when that happens.
    let waiter = D::open(&both, time::env(&Arc::new(SkewedClock::slowed(15)))).await;
    let (holder, held) = (D::open(&both, Env::system()).await, Claim { ttl: TTL, ..claim("m", 1) });
    token(&holder.join_one(&held).await);
    ahead(&waiter.join_one(claim("m", 2)).await);
    D::kill(&primary);
    waiter.try_refresh(&key("m", 2), TTL).await.unwrap_err();
    waiter.try_leave(&key("m", 2), Manner::Release).await.unwrap_err();
    D::promote(&replica);
    let renewing = async {
        ask(async || waiter.setting(None).await).await;
        // A join that has not waited is answered before this read.
        ask(async || waiter.setting(None).await).await;
        assert_eq!(ask(async || holder.try_refresh(&held, TTL).await).await, Standing::Gone);
    };
    let (standing, ()) = join(ask(async || waiter.try_join(claim("m", 3)).await), renewing).await;
    assert_eq!(ahead(&standing), 1);
}

/// The primary and a holder are cut off from the replica and the other clients. Then the primary is stopped and the replica
/// promoted, and at last the holder can reach that.
pub async fn a_partition_loses_only_what_the_replica_lacks<D: Database>() {
    let (primary, replica, _) = pair::<D>().await;
    let link = Proxy::before(replica.addr(), 1).unwrap();
    link.refuse().unwrap();
    let holder = client::<D>(&[primary.addr(), link.addr()]).await;
    let (records, before) = (Records::make(&holder).await, lock(&holder, "before").await);
    D::catch_up(&replica, &primary).await;
    D::stall(&replica).await;
    let (during, deadline) = (lock(&holder, "during").await, before.deadline());
    D::kill(&primary);
    D::promote(&replica);

    let other = client::<D>(&[replica.addr()]).await;
    assert!(is_busy(&**other.engine(), "before").await);
    records.assert_unchanged(&other).await;
    // Nothing tells the new primary of this holder, so only a fence keeps the two apart.
    let (second, fence) = (lock(&other, "during").await, Fence::new());
    drop(fence.enter(&second).await.unwrap());
    assert_eq!(fence.enter(&during).await.unwrap_err().seen, second.token().get());

    link.heal().unwrap();
    within("the holder learns of its loss", during.lost()).await;
    within("the holder renews its other lock", before.renewed(deadline)).await;
    until("the pause has begun", async || is_paused::<D>(&replica)).await;
    assert!(before.is_valid() && second.is_valid());
}
