#![doc = include_str!("docs.md")]

mod batch;
mod checks;
mod claims;
mod config;
mod connect;
mod connection;
mod engine;
mod enter;
mod error;
mod examine;
mod exit;
mod http2;
mod jobs;
mod keys;
mod member;
mod messages;
mod setting;
mod store;
mod version;
mod waiters;
mod watch;
mod wire;

pub use config::Config;
pub use engine::{Etcd, info, open};
pub use leasehold_core::tls::{Mode as TlsMode, Tls};
pub use store::Leases;
