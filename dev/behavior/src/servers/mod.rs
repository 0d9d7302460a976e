//! Servers that are started for the tests: `redis:temp`, `redlock:temp` and so on.

pub(crate) mod database;
pub(crate) mod ensemble;
mod kubernetes;
pub(crate) mod nemesis;
mod running;
mod s3;
mod service;
mod tiers;
mod unreplicated;

use std::io;
use std::process::Command;
use std::sync::{Arc, Mutex, Weak};

use leasehold_testkit::consul::{self, Consul};
use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::etcd::{self, Etcd};
use leasehold_testkit::kubernetes::Kubernetes;
use leasehold_testkit::mariadb::{self, MariaDb};
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::{self, Builder, Flavour, Kind, Redis, Sentinels};
use leasehold_testkit::s3::{Kind as Store, S3};
use leasehold_testkit::zookeeper::{Ensemble, ZooKeeper};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::stack::Stack;
use leasehold_core::sync::Unpoisoned;
use nemesis::{FaultInjector, Plan};
pub(crate) use running::Servers;
use running::{GetLocks, Sessions};
use service::{Service, Wall};

type Start = fn() -> io::Result<Arc<dyn Servers>>;

/// A kind of server that the suite can start.
struct Startable {
    /// The scheme of its URL.
    scheme: &'static str,
    /// Whether these servers run under fault injection.
    takes_faults: bool,
    start: Start,
    /// Starts servers for a single test that restarts them, if that is supported.
    alone: Option<Start>,
    /// Whether that test can also delete their data and set their clocks.
    resets: bool,
    /// The running servers, which stop when the last test that uses them has ended. Most tests share them, because each test
    /// has its own lock names.
    running: Mutex<Option<Weak<dyn Servers>>>,
    /// Limits how many tests use the servers at a time.
    seats: Semaphore,
}

impl Startable {
    const fn new(scheme: &'static str, start: Start, alone: Option<Start>) -> Self {
        Self::for_tests(Semaphore::MAX_PERMITS, scheme, start, alone)
    }

    const fn for_tests(at_once: usize, scheme: &'static str, start: Start, alone: Option<Start>) -> Self {
        let seats = Semaphore::const_new(at_once);
        Self {
            scheme,
            takes_faults: false,
            start,
            alone,
            resets: alone.is_some(),
            running: Mutex::new(None),
            seats,
        }
    }

    /// Replicas of the service that a test can restart, on servers that it cannot.
    const fn restartable(scheme: &'static str, start: Start) -> Self {
        let mut this = Self::new(scheme, start, Some(start));
        this.resets = false;
        this
    }

    const fn with_faults(scheme: &'static str, start: Start) -> Self {
        let mut this = Self::new(scheme, start, None);
        this.takes_faults = true;
        this
    }
}

static ALL: [Startable; 30] = [
    Startable::new(
        "redis",
        || redis(Kind::One, Redis::builder().durable().flavour(Flavour::Redis)),
        Some(|| redis(Kind::One, alone(Redis::builder().flavour(Flavour::Redis)))),
    ),
    Startable::new(
        "valkey",
        || redis(Kind::One, Redis::builder().durable().flavour(Flavour::Valkey)),
        Some(|| redis(Kind::One, alone(Redis::builder().flavour(Flavour::Valkey)))),
    ),
    Startable::new(
        "redlock",
        || redis(Kind::Five, Redis::builder()),
        Some(|| redis(Kind::Five, alone(Redis::builder()))),
    ),
    Startable::new("redis+sentinel", || redis(Kind::Sentinels, Redis::builder()), Some(sentinels_alone)),
    Startable::new("redis+cluster", || redis(Kind::Cluster, Redis::builder()), Some(cluster_alone)),
    Startable::new("consul", || Ok(Arc::new(Consul::builder().durable().start()?)), None),
    Startable::new("consul+cluster", || Ok(Arc::new(consul::Cluster::start()?)), None),
    // The DynamoDB emulator has one thread, and is slow.
    Startable::for_tests(3, "dynamodb", || Ok(Arc::new(DynamoDb::start()?)), None),
    Startable::new("etcd", || Ok(Arc::new(Etcd::start()?)), None),
    Startable::new(
        "etcd+cluster",
        || Ok(Arc::new(Etcd::builder().release(etcd::Release::Newer).start_cluster()?)),
        None,
    ),
    Startable::new("kubernetes", || Ok(Arc::new(Kubernetes::start()?)), None),
    // A test may have a hundred clients with their own connections, and waits at most 30 s for those connections.
    Startable::for_tests(3, "mariadb", || table(mariadb::Flavour::MariaDb), None),
    Startable::new("mariadb+getlock", || get_locks(mariadb::Flavour::MariaDb), None),
    Startable::for_tests(3, "mysql", || table(mariadb::Flavour::MySql), None),
    Startable::new("mysql+getlock", || get_locks(mariadb::Flavour::MySql), None),
    // Every engine of every test has two connections, and some tests start many processes with one engine each.
    Startable::new(
        "postgres",
        || Ok(Arc::new(Postgres::builder().option("max_connections", "400").start()?)),
        None,
    ),
    Startable::new(
        "postgres+advisory",
        || Ok(Arc::new(Sessions(Postgres::builder().option("max_connections", "400").start()?))),
        None,
    ),
    Startable::for_tests(3, "s3", || Ok(Arc::new(S3::start_kind(Store::Minio)?)), None),
    // The session timeout must be long enough for the TTLs of the tests.
    Startable::new(
        "zookeeper",
        || {
            // A default server's shortest session. A session of 1 s drops its connection after 400 ms of silence, and a JVM that
            // has just started can take longer.
            let server = ZooKeeper::builder().option("minSessionTimeout", "4000");
            Ok(Arc::new(server.option("maxSessionTimeout", "60000").start()?))
        },
        None,
    ),
    Startable::new(
        "zookeeper+cluster",
        || {
            let member = ZooKeeper::builder().option("maxSessionTimeout", "60000");
            Ok(Arc::new(Ensemble::start_with(&member)?))
        },
        None,
    ),
    Startable::new(
        "service",
        || Ok(Service::on_sqlite(Wall::Real)?),
        Some(|| Ok(Service::on_sqlite(Wall::Fake)?)),
    ),
    Startable::new(
        "service+redis",
        || Ok(Service::on_redis()?),
        Some(|| Ok(Service::on(redis(Kind::One, alone(Redis::builder()))?, Wall::Fake)?)),
    ),
    Startable::restartable("service+postgres", || Ok(Service::on_postgres()?)),
    Startable::restartable("service+etcd", || Ok(Service::on_etcd()?)),
    Startable::new("tiers", || tiers::over_memory(tiers::SHARDS), None),
    Startable::new("tiers+redis", || tiers::over_redis(tiers::SHARDS), None),
    Startable::new("tiers+move", || tiers::over_redis(tiers::BOTH), None),
    Startable::with_faults("consul+cluster", || start_with_faults(ensemble::Kind::Consul)),
    Startable::with_faults("etcd+cluster", || start_with_faults(ensemble::Kind::Etcd)),
    Startable::with_faults("zookeeper+cluster", || start_with_faults(ensemble::Kind::Zookeeper)),
];

fn start_with_faults(kind: ensemble::Kind) -> io::Result<Arc<dyn Servers>> {
    Ok(Arc::new(FaultInjector::start(kind, Plan::new(kind, 1))?))
}

fn table(flavour: mariadb::Flavour) -> io::Result<Arc<dyn Servers>> {
    Ok(Arc::new(MariaDb::builder().flavour(flavour).option("max-connections", "600").start()?))
}

fn get_locks(flavour: mariadb::Flavour) -> io::Result<Arc<dyn Servers>> {
    Ok(Arc::new(GetLocks(MariaDb::builder().flavour(flavour).option("max-connections", "1000").start()?)))
}

fn redis(kind: Kind, each: Builder) -> io::Result<Arc<dyn Servers>> {
    Ok(Arc::new(redis::Servers::start(kind, &each)?))
}

/// A server that saves its data when it is stopped, and does not wait for its replicas. Redis 6 never waits, and refuses that option.
fn alone(each: Builder) -> Builder {
    let each = each.fake_clock().option("save", "3600 1");
    let version = Flavour::Redis.program().and_then(|path| Command::new(path).arg("--version").output());
    let is_6 = version.is_ok_and(|output| output.stdout.starts_with(b"Redis server v=6."));
    if is_6 { each } else { each.option("shutdown-timeout", "0") }
}

/// The Sentinels never consider a server down, so there is no failover.
fn sentinels_alone() -> io::Result<Arc<dyn Servers>> {
    let set = Sentinels::start_with(&alone(Redis::builder()))?;
    for sentinel in set.sentinels() {
        sentinel.command(["SENTINEL", "SET", set.master_name(), "down-after-milliseconds", "1000000000"])?;
    }
    Ok(Arc::new(redis::Servers::Sentinels(set)))
}

fn cluster_alone() -> io::Result<Arc<dyn Servers>> {
    let cluster = redis::Servers::start(Kind::Cluster, &alone(Redis::builder()))?;
    for node in cluster.all() {
        // Otherwise the nodes would mistake a step of their own clocks for a timeout of the other nodes.
        node.command(["CONFIG", "SET", "cluster-node-timeout", "1000000000", "repl-timeout", "1000000000"])?;
    }
    Ok(Arc::new(cluster))
}

/// What can be started for the tests.
pub(crate) fn schemes() -> impl Iterator<Item = &'static str> {
    ALL.iter().filter(|startable| !startable.takes_faults).map(|startable| startable.scheme)
}

fn startable(stack: &Stack) -> Option<&'static Startable> {
    let scheme = stack.engine.strip_suffix(":temp")?;
    ALL.iter()
        .find(|startable| startable.scheme == scheme && startable.takes_faults == stack.has_server_faults())
}

/// The shared servers of an engine called `SCHEME:temp`, which are started if they are not running. Returns `None` for any
/// other engine name, or for a scheme that the suite cannot start.
pub(crate) fn shared(stack: &Stack) -> io::Result<Option<Arc<dyn Servers>>> {
    let startable = match startable(stack) {
        Some(startable) => startable,
        None if stack.has_server_faults() => {
            let schemes: Vec<_> =
                ALL.iter().filter(|s| s.takes_faults).map(|s| format!("`{}:temp`", s.scheme)).collect();
            return Err(io::Error::other(format!(
                "these servers have no fault injection; use {}",
                schemes.join(", ")
            )));
        }
        None => return Ok(None),
    };
    let mut running = startable.running.lock().unpoisoned();
    if let Some(servers) = running.as_ref().and_then(Weak::upgrade) {
        return Ok(Some(servers));
    }
    let servers = (startable.start)()?;
    *running = Some(Arc::downgrade(&servers));
    Ok(Some(servers))
}

/// Waits until one more test may use the servers of this engine.
pub(crate) async fn seat(stack: &Stack) -> Option<SemaphorePermit<'static>> {
    startable(stack)?.seats.acquire().await.ok()
}

/// Whether the servers of this engine can be started for one test alone.
pub(crate) fn can_be_alone(stack: &Stack) -> bool {
    startable(stack).is_some_and(|startable| startable.alone.is_some())
}

/// Whether a test can have servers of its own, delete their data and set their clocks.
pub(crate) fn can_be_reset(stack: &Stack) -> bool {
    startable(stack).is_some_and(|startable| startable.resets)
}

/// Servers for one test alone.
pub(crate) fn for_one(stack: &Stack) -> io::Result<Option<Arc<dyn Servers>>> {
    startable(stack).and_then(|startable| startable.alone).map(|start| start()).transpose()
}
