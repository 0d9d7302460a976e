#![doc = include_str!("docs.md")]

// Each row imports only from the rows below it:
//
// - `engine`, `getlock`: the two public engines
// - `doctor`, `listing`, `records`: examining the server; listing holders and waiters; job records and the setting
// - `queue`: joining, renewing, leaving, and notifying waiters
// - `connection`: opening, checking and pooling connections
// - `wire`: requests as SQL, and their replies
// - `schema`: the tables and procedures, and creating and checking them
// - `session`: setting a session up, and sending statements so that only it answers them
// - `config`, `error`, `system`: options and URLs; the server's failures; what differs between Unix and Windows
mod config;
mod connection;
mod doctor;
mod engine;
mod error;
pub mod getlock;
mod listing;
mod queue;
mod records;
mod schema;
mod session;
mod system;
mod wire;

pub use config::Config;
pub use engine::{MySql, info};
pub use leasehold_core::tls::{Mode as SslMode, Tls};
pub use schema::SCHEMA;
