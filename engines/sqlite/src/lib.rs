#![doc = include_str!("docs.md")]

// Each row imports only from the rows below it:
// - `engine`: the public type, which mostly forwards.
// - `doctor`, `listing`, `records`: the checks; listing holders and waiters; job records and the setting.
// - `queue`: joining, renewing and leaving, and notifying waiters.
// - `connection`: opening the database, its write lock and token reservation, and detecting crashes and restarts.
// - `schema`: the tables and all SQL.
// - `config`: options and URLs.
// - `system`: what differs between operating systems.
// - `error`: failures as leasehold errors.
mod config;
mod connection;
mod doctor;
mod engine;
mod error;
mod listing;
mod queue;
mod records;
mod schema;
mod system;

pub use config::Config;
pub use engine::{Sqlite, info, service_info};
