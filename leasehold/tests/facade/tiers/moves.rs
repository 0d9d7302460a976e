//! A rolling restart through the phases of a move, under load.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::{Client, IfFree, Token};
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::events::{until, within};
use leasehold_testkit::redis::Redis;
use tokio::task::JoinHandle;

use super::{Site, shut_down, stock};

/// When the shard `c` is added, `a` and `b` each keep one of these and give up one.
const NAMES: [&str; 4] = ["stock/9", "stock/10", "stock/11", "stock/12"];

/// What one lock protects.
#[derive(Default)]
struct Resource {
    in_use: bool,
    token: Option<Token>,
}

type Resources = Arc<[Mutex<Resource>; NAMES.len()]>;

/// A client with one task for each name.
struct Worker {
    client: Client,
    stop: Arc<AtomicBool>,
    tasks: Vec<(Arc<AtomicUsize>, JoinHandle<()>)>,
}

impl Worker {
    fn start(client: Client, resources: &Resources) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let spawn = |nth| {
            let turns = Arc::<AtomicUsize>::default();
            (turns.clone(), tokio::spawn(work(client.clone(), nth, resources.clone(), turns, stop.clone())))
        };
        Self { tasks: (0..NAMES.len()).map(spawn).collect(), client, stop }
    }

    async fn stop(self) {
        self.stop.store(true, SeqCst);
        for (_, task) in self.tasks {
            within("a task ends", task).await.unwrap();
        }
        shut_down(self.client).await;
    }
}

/// Waits until each task has had two more turns, or has failed.
async fn await_progress(workers: &VecDeque<Worker>) {
    let tasks = workers.iter().flat_map(|worker| &worker.tasks);
    let goals: Vec<_> = tasks.map(|(turns, task)| (turns, task, turns.load(SeqCst) + 2)).collect();
    for (turns, task, goal) in goals {
        until("a task gets its lock", async || task.is_finished() || turns.load(SeqCst) >= goal).await;
    }
}

async fn work(
    client: Client,
    nth: usize,
    resources: Resources,
    turns: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
) {
    let (name, clock) = (NAMES[nth], client.clock());
    while !stop.load(SeqCst) {
        let guard = client.mutex(name).unwrap().lock().await.unwrap();
        let entered = Resource { in_use: true, token: Some(guard.token()) };
        let found = std::mem::replace(&mut *resources[nth].lock().unwrap(), entered);
        assert!(!found.in_use, "{name} has two holders");
        assert!(found.token < Some(guard.token()), "{name}: {} follows {:?}", guard.token(), found.token);
        // The work under the lock.
        clock.sleep_until(clock.now() + Duration::from_millis(2)).await;
        resources[nth].lock().unwrap().in_use = false;
        guard.release().await.unwrap();
        turns.fetch_add(1, SeqCst);
    }
}

/// Moves the route through these sets of engines, restarting three clients one by one for each step.
async fn move_under_load(site: &Site, homes: &[&[&str]]) {
    let (resources, mut workers) = (Resources::default(), VecDeque::<Worker>::new());
    let mut roll_out = async |routes: String, mut expected: Vec<&str>| {
        for _ in 0..3 {
            if workers.len() == 3 {
                workers.pop_front().unwrap().stop().await;
            }
            workers.push_back(Worker::start(site.client(&routes).await, &resources));
            await_progress(&workers).await;
        }
        expected.sort_unstable();
        expected.dedup();
        assert_eq!(engines_in_use(site, &workers[0].client).await, expected, "{routes}");
    };
    roll_out(stock(homes[0], None), homes[0].to_vec()).await;
    for pair in homes.windows(2) {
        let (from, to) = (pair[0], pair[1]);
        roll_out(stock(from, Some(("old", to))), from.to_vec()).await;
        roll_out(stock(from, Some(("both", to))), [from, to].concat()).await;
        roll_out(stock(from, Some(("new", to))), to.to_vec()).await;
        roll_out(stock(to, None), to.to_vec()).await;
    }
    for worker in workers {
        worker.stop().await;
    }
}

/// The engines that have a lock while this client holds all names.
async fn engines_in_use(site: &Site, client: &Client) -> Vec<&'static str> {
    let guards = client.all(NAMES).unwrap().lock().await.unwrap();
    let mut used = Vec::new();
    for (engine, _) in &site.engines {
        if !site.locks_in(engine).await.is_empty() {
            used.push(*engine);
        }
    }
    guards.release().await.unwrap();
    used
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_redis_shards_become_three() {
    let servers = Redis::builder().start_many(3).unwrap();
    let site = Site::new(["a", "b", "c"].into_iter().zip(servers.iter().map(Redis::url)));
    move_under_load(&site, &[&["a", "b"], &["a", "b", "c"]]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 27 restarts on a server that writes to disk"]
async fn a_route_moves_from_redis_to_etcd_and_back() {
    let (redis, etcd) = (Redis::start().unwrap(), Etcd::start().unwrap());
    let site = Site::new([("etcd", etcd.url()), ("redis", redis.url())]);
    move_under_load(&site, &[&["redis"], &["etcd"], &["redis"]]).await;
}

#[cfg(feature = "postgres")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 51 restarts on servers that write to disk"]
async fn a_route_moves_between_postgres_and_redis_and_etcd() {
    let postgres = leasehold_testkit::postgres::Postgres::start().unwrap();
    let (redis, etcd) = (Redis::start().unwrap(), Etcd::start().unwrap());
    let site = Site::new([("etcd", etcd.url()), ("postgres", postgres.url()), ("redis", redis.url())]);
    move_under_load(&site, &[&["postgres"], &["etcd"], &["postgres"], &["redis"], &["postgres"]]).await;
}

#[tokio::test]
async fn a_claim_that_the_new_engine_denies_does_not_stay_on_the_old_one() {
    let redis = Redis::start().unwrap();
    let mut site = Site::sqlite(&["a"]);
    site.engines.push(("b", redis.url()));
    let both = site.client(&stock(&["a"], Some(("both", &["b"])))).await;
    assert!(super::is_free(&both, "stock/1").await);
    redis.command(["ACL", "SETUSER", "default", "resetkeys"]).unwrap();
    super::assert_fails(&both, "stock/2", leasehold::ErrorKind::Denied, &["tier: b"]).await;
    let old = leasehold::connect(&site.engines[0].1).await.unwrap();
    // The claim's TTL is longer than this wait.
    assert!(old.mutex("stock/2").unwrap().lock_within(super::TTL / 2).await.if_free().unwrap().is_some());
}
