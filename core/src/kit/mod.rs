//! The toolkit for engine authors. Applications do not need it.
//!
//! # Where to start
//! An engine implements [`Engine`](crate::Engine). Read the contract in the [`engine`](crate::engine) module
//! first, then the source of [`Memory`](crate::Memory), the shortest complete engine. Then choose by what the
//! server offers:
//!
//! | The server has | Use | You write | Example engines |
//! |---|---|---|---|
//! | ordered keys that are deleted with their session | [`ordered`] | a [`Store`](ordered::Store) | etcd, ZooKeeper, Consul |
//! | locks that belong to a connection | [`session_lock`] | a [`Server`](session_lock::Server), and an `Engine` that forwards to a [`SessionDriver`](session_lock::SessionDriver) | PostgreSQL advisory locks, MySQL `GET_LOCK` |
//! | SQL tables and row locks | [`sql_table`] | an `Engine` and its SQL | PostgreSQL, MySQL |
//! | a conditional write of one record | [`record`] | a [`Store`](record::Store) | DynamoDB, Kubernetes, S3 |
//! | another atomic update | [`ledger`](crate::ledger), or a server-side script with the same rule | an `Engine` | SQLite, Redis |
//!
//! Describe the engine's capabilities in an [`EngineInfo`](crate::EngineInfo), starting from
//! [`EngineInfo::least`](crate::EngineInfo::least), and name the methods that it does not need in [`without!`](crate::without).
//! Report risks with [`EngineInfo::warn`](crate::EngineInfo::warn). Take time and randomness only from an [`Env`](crate::Env), so
//! that tests can simulate them. The conformance suite in the repository's `dev/behavior/` directory checks the contract.
//!
//! # Building blocks
//! | To | Use |
//! |---|---|
//! | connect to the first of several addresses that can serve | [`failover`] |
//! | log in with a password or token that changes | [`logins`](crate::credentials::logins) |
//! | send HTTP requests | `http`, with the feature of that name; for an AWS service, the crate `leasehold-aws` |
//! | send concurrent requests as one batch | [`batcher`] |
//! | deliver notifications to waiting claims | [`inbox`] |
//! | finish a request after its caller is dropped | [`detach`] |
//! | repeat an overdue renewal on a new connection | [`hedge`] |
//! | block, without a panic if no thread can start | [`thread`] |
//! | retry with exponential backoff | [`backoff`] |
//! | know whether an earlier attempt of a request may have been applied | [`retry`] |
//! | report a reply that came from a proxy | [`outage`] |
//! | skip the fast path for a contended lock | [`contended`] |
//! | pass a lock to a local waiter without a round trip | [`handoff`] |
//! | keep a `join` from overtaking an earlier release | [`releases`] |
//! | pass the claims of other processes to an engine | [`forward`] |
//! | change some methods of another engine | [`wrapper`] |

pub mod batcher;
pub mod contended;
pub mod detach;
#[doc(hidden)]
pub mod dns;
pub mod failover;
pub mod forward;
pub mod handoff;
pub mod hedge;
#[cfg(feature = "http")]
pub mod http;
pub mod inbox;
#[doc(hidden)]
pub mod listing;
pub mod ordered;
pub mod record;
pub mod retry;
pub mod session_lock;
pub mod sql_table;
pub mod thread;
pub mod wrapper;

pub use crate::util::{Work, backoff, outage, releases};
