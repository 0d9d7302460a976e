//! The operations on sessions and on the queues of locks.
//!
//! One holder of a lock, the *owner*, is stored in the *lock key*, and every other claim has a *queue key*. A waiter
//! holds the lock once a transaction has *admitted* it. A *view* is a snapshot of one lock's keys.
//!
//! The operations are methods of `state::Inner`:
//!
//! - `session` opens, renews and closes sessions.
//! - `join` adds claims, and `leave` removes or revokes them.
//! - `admit` sends planned transactions, and admits waiters.
//! - `wait` waits until a waiter has reason to recheck its position.
//! - `reacquire` takes back the lock key of a shared lock after its owner's session has ended.
//! - `sweep` checks which claims a session still has.
//! - `read` reads a lock's keys.
//!
//! They build on these files:
//!
//! - `state` has the state that all operations share.
//! - `plan` decides what a transaction does, without I/O. Exclusion depends on it.
//! - `claims` is the registry of this client's claims.
//! - `notify` sends and receives notifications between clients.
//! - `batch` merges concurrent transactions.

pub(crate) mod admit;
pub(crate) mod batch;
pub(crate) mod claims;
pub(crate) mod join;
pub(crate) mod leave;
pub(crate) mod notify;
pub(crate) mod plan;
pub(crate) mod reacquire;
pub(crate) mod read;
pub(crate) mod session;
pub(crate) mod state;
pub(crate) mod sweep;
pub(crate) mod wait;
