//! Admission control: where a caller waits in the client before its request reaches the engine.
//!
//! An uncontended caller waits nowhere, and sends its request from its own task. Under load, a `join` can pass through four local
//! queues, in this order:
//!
//! ```text
//! lock() -> free slot in the window? -- no --> 1. backlog
//!                 | yes                             |
//!           under the throttle's limit? -- no --> 2. outbox -> 3. throttle
//!                 | yes                                             |
//!           Engine::join <------------------------------------------+
//!                 |
//!           4. the engine's batcher, if it has one -> the lock's queue in the server
//! ```
//!
//! | Queue | One for each | What waits there | Until | Purpose |
//! |---|---|---|---|---|
//! | 1. [`backlog`] | lock | a caller that has no claim yet | it gets a slot in the lock's [`window`] | keeps the server's queue short |
//! | 2. [`outbox`] | lock | a `join` that the driver will send | the lock's previous batch is answered | keeps joins in order |
//! | 3. [`throttle`] | client and kind of request | a batch that the driver will send | there are enough permits, and the [`breaker`] is closed | limits the requests in flight |
//! | 4. batcher | engine | a request | the batch in flight is answered | saves round trips |
//!
//! A new caller that finds a free slot also uses the outbox while a `join` from the backlog is unanswered, so that it does not
//! overtake that one. Refreshes and releases skip the first two queues. The batcher is part of the toolkit for engines, and the client
//! sees it only as a slower reply.
//!
//! The lock service has no `Client` and uses only the window. ADR 27 has the reasons for this design, and `docs/concepts.md` the rules
//! that users see.

pub(super) mod backlog;
pub(super) mod breaker;
pub(super) mod outbox;
mod slots;
pub(super) mod throttle;
pub(crate) mod window;
