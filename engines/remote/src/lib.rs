#![doc = include_str!("docs.md")]

// The modules. Each imports only from those listed after it.
//
// - `engine`: the public engine, which forwards to the modules below.
// - `doctor`, `listing`, `records`: the findings of `doctor`; listing holders and waiters; job records.
// - `queue`: joining, renewing, leaving and waking waiters.
// - `service`: the state that all requests share.
// - `connection`: HTTP requests, and failover between addresses.
// - `config`, `error`: options and URLs; failures as leasehold errors.
// - `wire`: the JSON bodies.
mod config;
mod connection;
mod doctor;
mod engine;
mod error;
mod listing;
mod queue;
mod records;
mod service;
pub mod wire;

pub use config::Config;
pub use engine::Remote;
pub use service::info::info;
