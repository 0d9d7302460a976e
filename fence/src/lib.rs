//! Fencing token checks for the storage that a leasehold lock protects.
//!
//! A holder can be paused for longer than its lease, and then write before it checks the time. No lock can prevent
//! that. The storage can, if it receives the holder's token with every access and rejects a token below the highest
//! that it has seen, the *mark*.
//!
//! # Raise, read, write
//! Checking only writes still loses updates: the new holder reads, the old holder writes before any higher token was
//! seen, and the new holder overwrites that. So a holder must **raise** the mark first, then read, then write. `enter`
//! raises the mark, and returns the handle through which you read and write.
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let locks = leasehold_core::Client::new(leasehold_core::Memory::new(leasehold_core::Env::system()))?;
//! let fence = leasehold_fence::Memory::new();
//! let guard = locks.mutex("inventory/42")?.lock().await?;
//! let inside = fence.enter(&guard).await?; // raises; a stale guard is refused here
//! // ... read and write ...
//! drop(inside);
//! # Ok(()) }
//! ```
//! A [`Sequencer`] carries the lock's mode with its token, and the storage keeps two [`Marks`], so a reader is not
//! refused because of another reader's higher token. A semaphore's permit cannot be used with a fence, because several
//! permits are valid at once.
//!
//! If the data is in the same etcd, ZooKeeper or Consul cluster as the lock, there is no mark. Each access fails as soon as the
//! lock is no longer held, before another holder can acquire it. Reads in ZooKeeper are the exception: a lagging server may keep
//! answering them for a short time after the hold has ended, with data from the time when the lock was held.
//!
//! For a node of a [hierarchy](leasehold_core::Hierarchy), a fence checks the ancestors' tokens together with the node's own.
//! Refusals are reported to [`on_fence_refusal`](leasehold_core::observe::on_fence_refusal), except those of
//! [`sql::Column`] and of SQL triggers, which happen in your own statements.
//!
//! # Supported storage
//! | storage | module | check and write are atomic because | feature |
//! |---|---|---|---|
//! | this process | [`Memory`] | conflicting holders enter one at a time | |
//! | PostgreSQL, MySQL, MariaDB, SQLite | [`sql`] | both are in your transaction | `tokio-postgres`, `sqlx`, `sqlx-0_8`, `mysql_async`, `rusqlite` |
//! | Redis, Valkey | [`redis`] | both are one script | `redis` |
//! | files | [`mod@file`] | an advisory lock is held over both | |
//! | S3, GCS, Azure, local files as an object store | [`object`] | a put is conditional on the version whose marks were read | `object_store`, `object_store_local` |
//! | etcd, ZooKeeper, Consul | [`etcd`], [`zookeeper`], [`consul`] | both are one transaction, and the lock itself is the mark | the module's name |
//! | HTTP and gRPC services | [`tower`] | conflicting requests run one at a time | `tower`, `tonic` |
//!
//! Each module documents its cost and its limits. The repository's `docs/fencing.md` is a guide, and
//! `cargo bench -p leasehold-fence` measures the cost of each fence.

#[cfg(feature = "consul")]
pub mod consul;
mod error;
#[cfg(feature = "etcd")]
pub mod etcd;
pub mod file;
mod flock;
mod marks;
mod memory;
#[cfg(feature = "object_store")]
pub mod object;
#[cfg(any(feature = "consul", feature = "etcd", feature = "zookeeper"))]
mod offset;
mod optimistic;
#[cfg(feature = "redis")]
pub mod redis;
mod sequencer;
pub mod sql;
#[cfg(feature = "tower")]
pub mod tower;
#[cfg(feature = "zookeeper")]
pub mod zookeeper;

pub use error::Error;
pub use marks::{Marks, Stale};
pub use memory::{Entered, Memory};
pub use optimistic::optimistic;
pub use sequencer::Sequencer;
