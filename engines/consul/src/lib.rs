#![doc = include_str!("docs.md")]

mod batch;
mod bell;
mod bereft;
mod config;
mod engine;
mod enter;
mod exit;
mod failure;
mod http;
mod line;
mod listing;
mod names;
mod own;
mod place;
mod plan;
mod rings;
mod store;
mod watch;
mod wire;

pub use config::{Address, Config};
pub use engine::{Consul, info, open};
pub use leasehold_core::tls::Tls;
pub use store::Kv;
