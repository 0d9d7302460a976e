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
pub use config::address::Address;
pub use engine::{Consul, info, open};
pub use leasehold_core::tls::Tls;
pub use store::Kv;
