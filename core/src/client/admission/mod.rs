//! Admission control: where a request waits in the client before it reaches the engine.
//!
//! An uncontended caller waits nowhere, and sends its request from its own task. Under load, it can wait in two places:
//!
//! ```text
//! lock() -> free slot in the lock's window? -- no --> 1. backlog
//!                 | yes                                    |
//!           room in the client's budget? ---- no --> 2. scheduler <-- refreshes, and leaves without room
//!                 | yes                                    |
//!           the caller sends                        the driver sends
//!                 +------------> the engine <--------------+
//! ```
//!
//! | Queue | One for each | What waits there | Until | Purpose |
//! |---|---|---|---|---|
//! | 1. [`backlog`] | lock | a caller that has no claim yet | it gets a slot in the [`window`] | keeps the lock's queue in the engine short |
//! | 2. [`scheduler`] | client, or lane of a router | a request | the [`budget`] has room for its kind | keeps the engine's queue of requests short |
//!
//! A new caller that finds a free slot also goes through the scheduler while a `join` from the backlog is unanswered, so
//! that it does not overtake that join. [`contention`] remembers which locks were found taken, and limits the rate of their
//! joins after an overload. The [`gate`] shares the scheduler between tasks, and [`forwarded`] lets the lock service use it.
//!
//! A *lane* is the inner client for one of the engines that routes lead to. [`leave`](super::leave) explains how a claim ends.
//! ADR 27 has the reasons for this design.

pub(super) mod backlog;
mod budget;
mod contention;
pub(crate) mod forwarded;
pub(super) mod gate;
pub(super) mod lookahead;
pub(super) mod scheduler;
mod slots;
pub(crate) mod window;
