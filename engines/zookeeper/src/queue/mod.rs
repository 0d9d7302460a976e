//! Joins, leaves and waits in the queue of a lock. A *contender* is the node of one claim in that queue, whether the
//! claim holds the lock or waits for it.
//!
//! The operations are methods of [`state::Inner`]:
//! - `enter` creates a contender.
//! - `wait` waits until the contender that blocks a waiter is gone.
//! - `exit` deletes and revokes contenders, and sweeps a session's nodes for changes by other clients.
//! - `read` reads and sorts a queue.
//! - `login` repeats a denied request with a rotated password.
//!
//! They share this state:
//! - `state` has `Inner`, and opens, renews and closes sessions.
//! - `session` is one session, with what this client knows about its contenders.
//! - `batch` combines a session's creates and deletes into transactions.
//! - `lock_cache` saves requests for locks that this client has used before.
//! - `path_budget` and `watch_budget` limit the total length of the paths that a session creates and watches.

mod batch;
mod enter;
mod exit;
mod lock_cache;
mod login;
mod path_budget;
mod read;
pub(crate) mod session;
pub(crate) mod state;
mod wait;
mod watch_budget;
