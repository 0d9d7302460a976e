//! Joins, renews and leaves the queues of locks, and makes sure that waiters are notified.
//!
//! - `join`, `renew` and `leave`: one operation each.
//! - `reply`: applies the reply to a join or a renewal to the local state.
//! - `batch`: under load, sends the joins and leaves of many tasks in one script call.
//! - `fast_path`: in a cluster, renews and releases uncontended claims with scripts that name only one key.
//! - `notify`: routes a waiter's notification to this engine.

mod batch;
mod fast_path;
mod join;
mod leave;
mod notify;
mod renew;
mod reply;
