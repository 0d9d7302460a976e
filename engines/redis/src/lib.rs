#![doc = include_str!("docs.md")]

// The modules, from the top down. Each row imports only from the rows below it.
//
// - `engine`: the public type, which forwards each request.
// - `doctor`, `listing`, `records`: examining the server; listing holders and waiters; job records and the setting.
// - `queue`: joining, renewing and leaving.
// - `state`: the state of an open engine, which the rows above share.
// - `connection`: opening, checking and replacing the connection, and receiving notifications.
// - `wire`: requests and replies as plain data.
// - `schema`: key names, encodings and Lua scripts.
// - `error`: the server's failures as leasehold errors.
// - `config`, `system`: options and URLs; what differs between Unix and Windows.
mod config;
mod connection;
mod doctor;
mod engine;
mod error;
mod listing;
mod queue;
mod records;
mod schema;
mod state;
mod system;
mod wire;

pub use config::{Access, Address, Config, Target};
pub use engine::{Redis, info};
pub use leasehold_core::tls::Tls;
