//! Distributed locks with fencing tokens, on the servers that you already run.
//!
//! One API covers every engine. Each acquisition has a fencing token, and each holder knows from its own clock when its
//! lease ends.
//!
//! # Example
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> leasehold::Result<()> {
//! let locks = leasehold::connect("memory:").await?; // any engine URL; cheap to clone
//! let guard = locks.mutex("inventory/42")?.lock().await?; // waits in a FIFO queue
//! println!("held with token {} for {:?}", guard.token(), guard.remaining());
//! guard.release().await?; // or drop it
//!
//! // Acquire, renew while it runs, cancel it when the lock is lost, release.
//! let sum = locks.mutex("report")?.run(|_lease| async { 1 + 1 }).await?;
//! # assert_eq!(sum, 2);
//!
//! // Before `main` returns: dropped guards are released in the background, which stops with the runtime.
//! locks.shutdown(std::time::Duration::from_secs(5)).await?;
//! # Ok(()) }
//! ```
//! There are also reader/writer locks ([`Client::rwlock`]), semaphores ([`Client::semaphore`]), several mutexes at once
//! without deadlock ([`Client::all`]), leader election ([`Client::election`]) and scheduled jobs ([`job`]). [`Mutex::lock_within`]
//! bounds the wait, [`Mutex::run_detached`] suits request handlers, and [`testing`] causes faults. For code without async, see [`blocking`].
//!
//! Renewals run as a task of your runtime and need one free worker. If the runtime is single-threaded and you do blocking or
//! CPU-bound work under a lock, connect with [`own_thread`](Builder::own_thread).
//!
//! # Choosing an engine
//! There are two reasons to lock: *efficiency*, if doing the work twice is only wasteful, and *correctness*, if it
//! causes damage. [`EngineInfo::purpose`] says which one an engine serves, and a program can require it:
//! ```
//! # async fn example() -> leasehold::Result<()> {
//! use leasehold::{Guarantee, Purpose};
//! let locks = leasehold::connect("sqlite:").require([Guarantee::Purpose(Purpose::Correctness)]).await?;
//! # Ok(()) }
//! ```
//! | URL | shared by | serves | notes |
//! |---|---|---|---|
//! | `memory:` | the clones of one client | efficiency | nothing outlives the process |
//! | `sqlite:`, `sqlite:PATH` | the processes of one machine | correctness | no server; `sqlite:` is per user; feature `sqlite` |
//! | `consul://`, `consuls://` | many machines | correctness | excludes `consul lock`; feature `consul` |
//! | `dynamodb://TABLE` | many machines | correctness | feature `dynamodb` |
//! | `kubernetes://NAMESPACE` | many machines | correctness | Leases; excludes client-go's leader election; feature `kubernetes` |
//! | `s3://BUCKET/PREFIX` | many machines | correctness | S3, or a compatible store with conditional writes; feature `s3` |
//! | `mysql://`, `mariadb://` | many machines | correctness | the table `distributed_locks`; feature `mysql` |
//! | `mysql+getlock://`, `mariadb+getlock://` | many machines | efficiency | `GET_LOCK`, which ends with its connection; feature `mysql` |
//! | `postgres://` | many machines | correctness | the table `distributed_locks`; feature `postgres` |
//! | `postgres+advisory://` | many machines | efficiency | advisory locks, which end with their connection; feature `postgres` |
//! | `redis://`, `rediss://`, `redis+unix:`, `redis+sentinel://`, `redis+cluster://` | many machines | efficiency | feature `redis` |
//! | `etcd://A,B,C`, `etcds://A,B,C` | many machines | correctness | excludes `etcdctl lock`, Go's `concurrency.Mutex` and etcd's lock service; feature `etcd` |
//! | `zookeeper://A,B,C/CHROOT` | many machines | correctness | excludes Curator's and kazoo's locks; feature `zookeeper` |
//! | `redlock://A,B,C` | many machines | efficiency | a majority of independent Redis servers; feature `redlock` |
//! | `leasehold://`, `leaseholds://` | many machines | as the service's engine | a `leasehold serve` service, over HTTP; feature `remote` |
//! | `config:PATH` | as each route's engine | as each route's engine | several engines, routed by lock name; feature `config` |
//!
//! # Fencing
//! A page fault, a debugger or the hypervisor can pause a holder for longer than its lease, and it may then write
//! before it checks the time. So every acquisition has a [`Token`], a number that rises from holder to holder
//! (after data loss, see [`TokensRise`]). To protect data, send the token with each access, and have the storage refuse
//! tokens below the highest that it has seen, its *mark*. *Raise the mark first, then read, then write.* The crate
//! `leasehold-fence` does this for SQL, Redis, files, object stores and HTTP services.
//!
//! # When a lock is the wrong tool
//! If one transaction, unique constraint or compare-and-set covers the whole step, use that instead. A lock is for work
//! that spans several systems, is too expensive to repeat, or has a target that cannot check anything.
//!
//! # What is stable
//! This crate and `leasehold-fence` are stable, with the items that their API pages and the manual show. The interface for writing an
//! [`Engine`] is not. It is in the internal crate `leasehold-core`, whose module `kit` says where to start.

pub mod blocking;
#[cfg(feature = "config")]
mod config;
mod connect;
mod options;
#[cfg(feature = "redlock")]
mod redlock;
mod scheme;
mod table;
pub mod testing;

// Connecting.
pub use connect::{
    Connect, connect, connect_once, engines, open, open_on, open_with, schemes, secret_variables, url_forms,
};
pub use leasehold_core::client::{Open, TTL_DEFAULT};
pub use leasehold_core::credentials::{Credentials, Login};
pub use leasehold_core::{Builder, Client, Driver, Engine, Memory, url};
pub use options::url_with_options;
pub use scheme::feature_of;

// Locks and their guards.
pub use leasehold_core::claim::{CAPACITY_MAX, PAYLOAD_BYTES_MAX};
pub use leasehold_core::{
    All, Campaign, DEPTH_MAX, Election, Guard, Guards, Hierarchy, Leader, Lease, Mode, Mutex, NAME_BYTES_MAX,
    Name, Node, OWNER_ID_BYTES_MAX, Permit, Pool, PoolGuard, Reservation, ReservationState, ReservationView,
    Reserved, Role, Roles, RwLock, Semaphore, TOKEN_END, Term, Token,
};

// Scheduled jobs.
pub use leasehold_core::{Job, job};

// Errors.
pub use leasehold_core::{Error, ErrorKind, IfFree, Outcome, Result};

// What an engine guarantees.
pub use leasehold_core::engine::{
    ClockKind, Durability, EngineInfo, Guarantee, Purpose, Reach, TokensRise, Validity, Wakeups,
};

// Inspecting, unlocking and observing.
pub use leasehold_core::engine::{ClaimView, ListingHandle, Page, Query, QueueView};
pub use leasehold_core::{ClaimId, ClaimRef, Manner, Meta, examine, observe, warnings};

// Routes.
#[cfg(feature = "config")]
pub use config::UrlConnector;
pub use leasehold_core::Pattern;
pub use leasehold_core::route::{self, Route};

// Time and randomness.
pub use leasehold_core::{Clock, Env, Moment, Rng, clock};

// The engines.
#[cfg(feature = "consul")]
pub use leasehold_consul as consul;
#[cfg(feature = "dynamodb")]
pub use leasehold_dynamodb as dynamodb;
#[cfg(feature = "etcd")]
pub use leasehold_etcd as etcd;
#[cfg(feature = "kubernetes")]
pub use leasehold_kubernetes as kubernetes;
#[cfg(feature = "mysql")]
pub use leasehold_mysql as mysql;
#[cfg(feature = "postgres")]
pub use leasehold_postgres as postgres;
#[cfg(feature = "quorum")]
pub use leasehold_quorum as quorum;
#[cfg(feature = "redis")]
pub use leasehold_redis as redis;
#[cfg(feature = "remote")]
pub use leasehold_remote as remote;
#[cfg(feature = "s3")]
pub use leasehold_s3 as s3;
#[cfg(feature = "sqlite")]
pub use leasehold_sqlite as sqlite;
#[cfg(feature = "config")]
pub use leasehold_tiers as tiers;
#[cfg(feature = "zookeeper")]
pub use leasehold_zookeeper as zookeeper;

// Monitoring.
#[cfg(feature = "metrics")]
pub use leasehold_metrics as metrics;
#[cfg(feature = "tracing")]
pub use leasehold_tracing as tracing;
