#![doc = include_str!("docs.md")]

// Each row imports only from the rows below it:
// - `engine`, `store`: the public functions and types, which mostly forward.
// - `doctor`, `listing`, `records`: the checks; listing holders and waiters; job records and the setting.
// - `queue`: the open sessions, and joining, leaving and waiting in a lock's queue.
// - `connection`: connecting to the servers.
// - `schema`: the paths, names and data of the nodes.
// - `error`: ZooKeeper's failures as leasehold errors.
// - `config`: options and URLs.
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

pub use config::{Acl, Address, Config, Tls};
pub use engine::{ZooKeeper, info, open};
pub use store::Tree;
