//! A complete engine over a store that can only read a record and replace it conditionally, such as DynamoDB, S3 or Kubernetes.
//!
//! # Writing an engine
//! 1. Choose how a [`Record`] is encoded. A record contains one lock's queue and its last token. With the feature `http`,
//!    the module `document` provides a JSON format, a mapping from names to keys, and storage for job records and the
//!    setting.
//! 2. Implement [`Store`]. [`MemoryStore`](memory::MemoryStore) is a short example.
//! 3. Pass the store to [`RecordEngine::new`], which implements [`Engine`](crate::Engine). Build the engine's `EngineInfo`
//!    by starting from [`info`].
//!
//! The store does the I/O, retries transient failures and writes the error messages. It makes no decision about locks.
//!
//! # Changes
//! The engine applies the [queue rule](crate::ledger::Queue) to the record that it last saw, and writes the result on the
//! condition that the record is unchanged. After a conflict it applies the rule to the current record, and tries again.
//! Requests for a lock that arrive while a write to it is in flight are batched into the next write.
//!
//! A record is cached while this client has a claim in it, so a renewal or a release is one write. An acquisition is a read and
//! a write, or only a write if the store can [enter](Store::enter) an empty queue.
//!
//! A refused try normally only reads. It also writes if it removes an expired claim, or if it is the first to see another
//! claim's latest renewal and [stores the time of that observation](StoredClaim::seen).
//!
//! # Lost replies
//! Every write stores a new random [revision](Record::revision). If a write succeeds but its reply is lost, the retry
//! conflicts. The engine then finds its own revision in the record, and treats the write as successful. If another client
//! has written since, the requests are applied again, which is safe because they are idempotent.
//!
//! # Expiry
//! The store needs no clock. Each renewal increases a number in the claim, its [beat](StoredClaim::beat). A client that has
//! seen the same beat for the claim's whole [lifetime](StoredClaim::life) removes the claim. This is safe because the owner
//! counts its lease from before it sent the renewal, and the observer counts from after it saw the renewal, so the owner's
//! lease ends first.
//!
//! A process that tries once and exits never sees a claim expire in this way. It stores its observation instead, and a later
//! client expires the claim by the server's clock, as [`TakeoverMargin`] describes. To take over sooner, the beat is also the
//! time of the renewal, and a claim whose renewal is overdue by that time [looks
//! dead](crate::engine::ClaimView::looks_dead). The caller can then [keep watching the claim](crate::Mutex::take_over_dead)
//! until it expires.
//!
//! # Waiting
//! A release grants the lock to the next claims in the same write. Waiters of the releasing client are notified at once.
//! Other clients [poll](Options::poll), with one read for all their waiters on a lock, or [watch](Store::watch) the record.
//!
//! Waiters renew their claims in the same record as the holder, so their writes conflict with the holder's. On a store whose
//! writes are slow, [`write_spacing`](Options::write_spacing) keeps them from starving the holder's renewals.
//!
//! # Foreign holders
//! If another program's lock client holds the lock, the store reports it as a [foreign](StoredClaim::foreign) first claim.
//! Claims queue behind it, and it expires like any other.

mod command;
#[cfg(feature = "http")]
pub mod document;
mod engine;
mod expiry;
mod inspect;
mod margin;
pub mod memory;
mod pacing;
mod plan;
mod queue;
mod queues;
mod server_clock;
mod store;
mod stored;
#[cfg(test)]
mod tests;
mod waiters;
mod watch;

pub use engine::{Options, RecordEngine, info};
pub use margin::TakeoverMargin;
pub use server_clock::ServerClock;
pub use store::{Read, Store, Write, Written};
pub use stored::{Record, StoredClaim, Versioned};
