//! Failovers of Sentinels and of a cluster with default URLs, while clients lock, reserve and run jobs.

use std::cell::{Cell, RefCell};
use std::net::Ipv4Addr;
use std::pin::pin;
use std::rc::Rc;

use futures_util::future::{join, join_all, select};
use leasehold_core::engine::Refusal;
use leasehold_core::job::Ran;
use leasehold_core::{Client, Engine, ErrorKind, Guard, Name, Query, Standing, Token};
use leasehold_testkit::proxy::{Fate, Proxy, Way};
use leasehold_testkit::redis::{Cluster, Network, Redis as Server, Sentinels};

use crate::support::*;

/// All locks are in the slot of the job records, so that one master has everything.
const OPTIONS: &str = "?prefix={job}:";
const PAUSE: &str = "leasehold:{off}:{job}:";

/// What the clients have been told.
#[derive(Default)]
struct History {
    /// The holder of the one lock at which all take turns.
    holder: RefCell<Option<Rc<Guard>>>,
    token: Cell<Option<Token>>,
    reserved: RefCell<Vec<String>>,
    ended: RefCell<Vec<String>>,
    done: RefCell<Vec<String>>,
    turns: Cell<usize>,
    stops: Cell<bool>,
}

async fn run_job(client: &Client, name: &str) -> leasehold_core::Result<Ran<std::io::Result<()>>> {
    client.job(name).unwrap().once_for(name).run(|_| async { Ok(()) }).await
}

impl History {
    /// A call that fails has promised nothing, so it is not recorded.
    async fn work(&self, client: Client, worker: usize) {
        for nth in (0..).take_while(|_| !self.stops.get()) {
            let name = |kind| format!("{kind}/{worker}/{nth}");
            if let Ok(guard) = client.mutex("turns").unwrap().lock().await {
                let guard = Rc::new(guard);
                let previous = self.holder.replace(Some(Rc::clone(&guard)));
                assert!(previous.is_none_or(|previous| !previous.is_valid()), "two holders");
                assert!(self.token.replace(Some(guard.token())) < Some(guard.token()));
                client.clock().sleep_until(client.clock().now() + SECOND / 100).await;
                self.holder.borrow_mut().take_if(|holder| Rc::ptr_eq(holder, &guard));
                self.turns.set(self.turns.get() + 1);
            }
            if let Ok(Some(_)) = client.mutex(&name("kept")).unwrap().reserve(LONG).await {
                self.reserved.borrow_mut().push(name("kept"));
            }
            let ending = client.mutex(&name("ended")).unwrap();
            if let Ok(Some(token)) = ending.reserve(LONG).await
                && let Ok(true) = ending.end_reservation(token).await
            {
                self.ended.borrow_mut().push(name("ended"));
            }
            if let Ok(Ran::Here { unrecorded: None, .. }) = run_job(&client, &name("job")).await {
                self.done.borrow_mut().push(name("job"));
            }
        }
    }

    async fn more_turns(&self) {
        let goal = self.turns.get() + 20;
        until("the clients take turns", async || self.turns.get() >= goal).await;
    }
}

/// Runs `failover`, which returns the new master, on another thread while clients work. Nothing confirmed may be lost.
async fn loses_nothing<'a>(url: &str, failover: impl FnOnce() -> &'a Server + Send) {
    let (url, history) = (&format!("{url}{OPTIONS}"), &History::default());
    let holder = client(url, LONG).await;
    let guard = holder.mutex("held").unwrap().lock().await.unwrap();
    let workers =
        join_all((0..4).map(async |worker| history.work(client(url, 5 * SECOND).await, worker).await));
    let new = std::thread::scope(|scope| {
        let failing = async {
            history.more_turns().await;
            let failover = scope.spawn(failover);
            until("the failover has ended", async || failover.is_finished()).await;
            let new = failover.join().unwrap();
            history.more_turns().await;
            history.stops.set(true);
            new
        };
        let both = within("the clients have stopped", join(workers, failing));
        tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(both)).1
    });
    let checker = client(url, LONG).await;
    let is_taken = async |name: &str| {
        let name = Name::new(name).unwrap();
        !ask(async || checker.inspect(Query::exactly(&name)).await).await.queues.is_empty()
    };
    let (reserved, ended, done) = (history.reserved.take(), history.ended.take(), history.done.take());
    assert!(![&reserved, &ended, &done].iter().any(|names| names.is_empty()));
    for name in reserved {
        assert!(is_taken(&name).await, "{name} is lost");
    }
    for name in ended {
        assert!(!is_taken(&name).await, "{name} is back");
    }
    for name in done {
        let ran = ask(async || run_job(&checker, &name).await).await;
        assert!(matches!(ran, Ran::Elsewhere(_)), "{name}: {ran:?}");
    }
    assert!(guard.is_valid() && is_taken("held").await);
    assert!(new.command(["PTTL", PAUSE]).unwrap().int() < 0, "a pause has begun");
}

/// Stops what a master sends to one replica, and returns when the master has requests that the replica lacks.
fn stall(network: &Network, servers: &[Server], (master, replica): (usize, u8)) {
    let link = &network.proxies()[master];
    link.only(&[Ipv4Addr::new(127, 0, 1, replica + 1).into()]);
    link.hold_way(Way::ToClient);
    await_waiting(&servers[master]);
}

/// Returns when a client has waited for this master's replicas in vain.
fn await_waiting(master: &Server) {
    let waits = || {
        master.ask("CLIENT LIST").text().lines().any(|it| it.contains("flags=b") && it.contains("cmd=wait"))
    };
    let mut seen = 0;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(until("a client waits", async || {
        seen = if waits() { seen + 1 } else { 0 };
        seen > 10
    }));
}

/// Leaves the master one replica.
fn remove_second_replica(set: &Sentinels) {
    set.servers()[2].kill().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs Sentinels"]
async fn a_planned_switch_with_two_replicas_loses_nothing() {
    let set = Sentinels::start().unwrap();
    loses_nothing(&set.url(), || set.fail_over().unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs Sentinels"]
async fn a_planned_switch_to_the_only_live_replica_loses_nothing() {
    let set = Sentinels::start().unwrap();
    remove_second_replica(&set);
    loses_nothing(&set.url(), || set.fail_over().unwrap()).await;
}

/// The Sentinel that runs the failover reports it as in progress until the other replica follows.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs Sentinels"]
async fn locks_go_on_while_a_planned_switch_waits_for_the_other_replica() {
    let set = Sentinels::start().unwrap();
    for sentinel in set.sentinels() {
        sentinel.ask(&format!("SENTINEL SET {} failover-timeout 3600000", set.master_name()));
    }
    set.servers()[1].ask("CONFIG SET replica-priority 1");
    set.servers()[2].ask("CONFIG SET replica-priority 0 masterauth wrong masteruser nobody");
    loses_nothing(&set.url(), || set.fail_over().unwrap()).await;
    let state = set.sentinels()[0].ask(&format!("SENTINEL MASTER {}", set.master_name()));
    assert!(state.to_string().contains("failover_in_progress"), "{state}");
}

/// The lease ends before the Sentinels could consider the master down, so its renewal need not wait for their next ping.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs Sentinels"]
async fn a_short_lease_outlasts_a_silent_replica() {
    let set = Sentinels::start().unwrap();
    for sentinel in set.sentinels() {
        sentinel.ask(&format!("SENTINEL SET {} down-after-milliseconds 30000", set.master_name()));
        // They then ping too seldom for this lease.
        sentinel.ask("SENTINEL DEBUG ping-period 4000");
    }
    let guard = client(&set.url(), 3 * SECOND).await.mutex("r").unwrap().lock().await.unwrap();
    set.servers()[1].pause().unwrap();
    for _ in 0..5 {
        within("it renews or is lost", select(pin!(guard.renewed(guard.deadline())), pin!(guard.lost())))
            .await;
        assert!(guard.is_valid());
    }
}

/// The Sentinels prefer the replica that lags.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs Sentinels"]
async fn a_crash_with_a_lagging_replica_of_higher_priority_loses_nothing() {
    let set = Sentinels::start_divisible(&Server::builder(), 1).unwrap();
    set.servers()[1].ask("CONFIG SET replica-priority 1");
    loses_nothing(&set.url(), || {
        stall(set.network(), set.servers(), (0, 1));
        let old = set.kill_master().unwrap();
        set.network().proxies()[0].refuse().unwrap();
        let new = set.await_new_master(old).unwrap();
        assert_eq!(new.port(), set.servers()[1].port());
        new
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs Sentinels"]
async fn a_crash_with_the_only_live_replica_lagging_loses_nothing() {
    let set = Sentinels::start_divisible(&Server::builder(), 1).unwrap();
    remove_second_replica(&set);
    loses_nothing(&set.url(), || {
        stall(set.network(), set.servers(), (0, 1));
        let old = set.kill_master().unwrap();
        set.network().proxies()[0].refuse().unwrap();
        set.await_new_master(old).unwrap()
    })
    .await;
}

/// The Sentinels wait longer than a client waits for a replica, and the clients reach both sides.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs Sentinels"]
async fn a_master_that_is_cut_off_from_sentinels_and_replicas_confirms_nothing() {
    let set = Sentinels::start_divisible(&Server::builder(), 1).unwrap();
    for sentinel in set.sentinels() {
        sentinel.ask(&format!("SENTINEL SET {} down-after-milliseconds 12000", set.master_name()));
    }
    loses_nothing(&set.url(), || {
        set.network().cut_off(0, Fate::Vanish);
        set.await_new_master(&set.servers()[0]).unwrap()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs Sentinels"]
async fn a_holder_that_is_cut_off_with_its_master_stops_before_the_next_starts() {
    let set = Sentinels::start_divisible(&Server::builder(), 1).unwrap();
    let proxies: Vec<_> = set.sentinels().iter().map(|one| Proxy::before(one.addr(), 1).unwrap()).collect();
    let addresses: Vec<_> = proxies.iter().map(|proxy| proxy.addr().to_string()).collect();
    let cut_off =
        client(&format!("redis+sentinel://{}/{}", addresses.join(","), set.master_name()), 6 * SECOND).await;
    let first = cut_off.mutex("r").unwrap().lock().await.unwrap();
    proxies.iter().for_each(Proxy::black_hole);
    set.network().cut_off(0, Fate::Vanish);
    let other = client(&set.url(), 6 * SECOND).await.mutex("r").unwrap();
    let second = ask(async || other.lock().await).await;
    assert!(!first.is_valid() && second.token() > first.token());
}

/// The counter of the lock's slot proves nothing here, because the new master has already raised it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs Sentinels"]
async fn a_hold_that_a_failover_has_lost_starts_the_pause() {
    let set = Sentinels::start_divisible(&Server::builder(), 1).unwrap();
    let holder = client(&format!("{}{OPTIONS}&wait_replicas=0", set.url()), LONG).await;
    set.network().cut_off(0, Fate::Vanish);
    set.sentinels().iter().for_each(|sentinel| sentinel.pause().unwrap());
    let guard = holder.mutex("r").unwrap().lock().await.unwrap();
    for replica in &set.servers()[1..] {
        replica.ask("CONFIG SET replica-read-only no");
        replica.ask(&format!("SET {} {}", set.servers()[0].counter(), guard.token().get() + 1));
    }
    set.sentinels().iter().for_each(|sentinel| sentinel.resume().unwrap());
    let new = set.await_new_master(&set.servers()[0]).unwrap();
    within("the holder learns of its loss", guard.lost()).await;
    assert!(new.pttl(PAUSE) > 0);
}

/// Checks that locks go on without a failed replica, at once for a new process, and that a holder keeps its lock.
async fn goes_on_without(url: &str, fail: impl FnOnce()) {
    let url = &format!("{url}{OPTIONS}&timeout=4s");
    let (engine, holder) = (open(url).await, client(url, 12 * SECOND).await);
    let guard = holder.mutex("held").unwrap().lock().await.unwrap();
    fail();
    token(&ask(async || engine.try_join(claim("r", 1)).await).await);
    let deadline = guard.deadline();
    within("the holder renews", guard.renewed(deadline)).await;
    let new = open(url).await;
    token(&new.try_join(claim("s", 2)).await.unwrap());
    assert_eq!(new.try_claim(&[claim("held", 3)]).await.remove(0).unwrap(), Standing::Refused(Refusal::Busy));
    assert!(guard.is_valid());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs Sentinels"]
async fn locks_go_on_without_a_dead_or_silent_replica_and_its_sentinel() {
    for fail in [leasehold_testkit::Server::kill, leasehold_testkit::Server::pause] {
        let set = Sentinels::start().unwrap();
        goes_on_without(&set.url(), || {
            [&set.servers()[1], &set.sentinels()[0]].iter().for_each(|it| fail(it).unwrap())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs Sentinels"]
async fn locks_go_on_if_the_sentinels_do_not_list_their_replicas_to_this_user() {
    let set = Sentinels::start().unwrap();
    set.sentinels().iter().for_each(|sentinel| drop(sentinel.ask("ACL SETUSER default -sentinel|replicas")));
    goes_on_without(&set.url(), || set.servers()[1].kill().unwrap()).await;
}

/// The index of the master that has the locks, and of its replica.
fn shard(cluster: &Cluster) -> (u16, usize, usize) {
    let slot = cluster.slot_of("{job}").unwrap();
    let master = cluster.master_of(slot).unwrap().port();
    let nth = cluster.nodes().iter().position(|node| node.port() == master).unwrap();
    (slot, nth, nth + 3)
}

/// Checks a failover of the master that has the locks. The pause's key is on another master.
async fn cluster_loses_nothing(cluster: &Cluster, fail: impl FnOnce(usize, usize) + Send) {
    let (slot, master, replica) = shard(cluster);
    loses_nothing(&cluster.url(), || {
        fail(master, replica);
        cluster.await_takeover(slot, &cluster.nodes()[master]).unwrap();
        cluster.master_of(cluster.slot_of(PAUSE).unwrap()).unwrap()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_planned_or_forced_switch_of_a_cluster_loses_nothing() {
    for order in ["CLUSTER FAILOVER", "CLUSTER FAILOVER FORCE"] {
        let cluster = Cluster::start().unwrap();
        cluster_loses_nothing(&cluster, |_, replica| drop(cluster.nodes()[replica].ask(order))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_crash_of_a_clusters_master_with_a_lagging_replica_loses_nothing() {
    let cluster = Cluster::start_divisible(&Server::builder(), 1).unwrap();
    cluster_loses_nothing(&cluster, |master, replica| {
        stall(cluster.network(), cluster.nodes(), (master, replica.try_into().unwrap()));
        cluster.nodes()[master].kill().unwrap();
        cluster.network().proxies()[master].refuse().unwrap();
    })
    .await;
}

/// The nodes wait longer than a client waits for a replica, and the clients reach both sides.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_master_that_is_cut_off_from_its_cluster_confirms_nothing() {
    let cluster = Cluster::start_divisible(&Server::builder(), 1).unwrap();
    cluster.nodes().iter().for_each(|node| drop(node.ask("CONFIG SET cluster-node-timeout 12000")));
    cluster_loses_nothing(&cluster, |master, _| cluster.network().cut_off(master, Fate::Vanish)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_cluster_goes_on_without_a_dead_or_silent_replica() {
    for fail in [leasehold_testkit::Server::kill, leasehold_testkit::Server::pause] {
        let cluster = Cluster::start().unwrap();
        goes_on_without(&cluster.url(), || fail(&cluster.nodes()[shard(&cluster).2]).unwrap()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_silent_replica_holds_up_only_its_own_shard() {
    let cluster = Cluster::start().unwrap();
    let (engine, (slot, _, replica)) = (open(&cluster.url()).await, shard(&cluster));
    let master_of =
        |name: &String| cluster.master_of(cluster.slot_of(&format!("lock:{name}")).unwrap()).unwrap().port();
    let elsewhere = (0..)
        .map(|nth| format!("r{nth}"))
        .find(|it| master_of(it) != cluster.master_of(slot).unwrap().port());
    cluster.nodes()[replica].pause().unwrap();
    let (slow, other) =
        join(engine.try_join(claim("{job}", 1)), engine.try_join(claim(&elsewhere.unwrap(), 2))).await;
    let error = slow.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains(&cluster.nodes()[replica].addr().to_string()), "{error}");
    token(&other.unwrap());
}

/// A busy client stops reading `INFO` in its scripts, and still notices a new replica.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_busy_cluster_without_replicas_is_only_checked_now_and_then() {
    let kind = Server::builder().option("cluster-enabled", "yes");
    let (master, replica) = (kind.start().unwrap(), kind.start().unwrap());
    master.ask("CLUSTER ADDSLOTSRANGE 0 16383");
    master.ask(&format!("CLUSTER MEET 127.0.0.1 {}", replica.port()));
    until("the cluster is up", async || replica.ask("CLUSTER INFO").text().contains("state:ok")).await;
    let engine = open(&format!("redis+cluster://{}", master.addr())).await;
    until("most joins read no `INFO`", async || {
        master.ask("CONFIG RESETSTAT");
        for id in 1..=99 {
            ask(async || engine.try_join(claim("r", id)).await).await;
            engine.release(&key("r", id)).await;
        }
        let stats = master.ask("INFO commandstats");
        let calls = stats.text().split_once("cmdstat_info:calls=").and_then(|(_, rest)| rest.split_once(','));
        calls.is_none_or(|(calls, _)| calls.len() == 1)
    })
    .await;
    replica.ask(&format!("CLUSTER REPLICATE {}", master.ask("CLUSTER MYID").text()));
    until("it is online", async || master.ask("INFO replication").text().contains("state=online")).await;
    replica.pause().unwrap();
    until("a grant waits for it", async || engine.try_join(claim("s", 100)).await.is_err()).await;
}
