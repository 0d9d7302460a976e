#![doc = include_str!("docs.md")]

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
