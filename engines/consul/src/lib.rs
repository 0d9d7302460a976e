#![doc = include_str!("docs.md")]

mod access;
mod address;
mod admit;
mod batch;
mod checks;
mod claims;
mod config;
mod connect;
mod connection;
mod engine;
mod enter;
mod environment;
mod error;
mod examine;
mod exit;
mod inspect;
mod jobs;
mod keys;
mod notify;
mod overflow;
mod plan;
mod pool;
mod queue;
mod reacquire;
mod record;
mod restore;
mod setting;
mod store;
mod waiters;
mod watch;
mod wire;

pub use address::Address;
pub use config::Config;
pub use engine::{Consul, info, open};
pub use leasehold_core::tls::Tls;
pub use store::Kv;
