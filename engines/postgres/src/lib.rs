#![doc = include_str!("docs.md")]

// The modules, from the top down. Each imports only from the lines below its own, or from later names on its line.
// - `advisory`, `engine`: the public types of the advisory engine and of the table engine
// - `doctor`, `listing`, `records`: `examine`; `inspect`; job records and the setting
// - `queue`: joining, renewing and leaving, and waking waiters
// - `connection`: opening, checking and pooling connections
// - `wire`: requests and replies as plain data
// - `schema`: the tables and routines, and how to create and check them
// - `config`, `error`, `system`: options and URLs; the server's failures as leasehold errors; Unix and Windows

pub mod advisory;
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
mod wire;

pub use config::{Config, url_from_keywords};
pub use engine::{Postgres, info};
pub use leasehold_core::tls::Tls;
pub use schema::install::SCHEMA;
