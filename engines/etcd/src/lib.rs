#![doc = include_str!("docs.md")]

// The modules, from top to bottom. None imports from a module above it.
//
// - `engine`, `store`: the public types, and the `Store` implementation, which mostly forwards.
// - `doctor`, `listing`, `records`: the checks of `leasehold doctor`; listing locks; job records and the setting.
// - `queue`: sessions, joining, leaving, and waking waiters.
// - `connection`: sending requests, failover, watches, and the checks that connecting and `doctor` share.
// - `wire`: requests and replies as plain data.
// - `schema`: key names and the stored form of a claim.
// - `config`, `error`: options and URLs; the server's failures as leasehold errors.

mod config;
mod connection;
mod doctor;
mod engine;
mod error;
mod listing;
mod queue;
mod records;
mod schema;
mod store;
mod wire;

pub use config::Config;
pub use engine::{Etcd, info, open};
pub use leasehold_core::tls::{Mode as TlsMode, Tls};
pub use store::Leases;
