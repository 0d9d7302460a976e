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
mod state;
mod system;
mod wire;

pub use config::{Access, Address, Config, Target};
pub use engine::{Redis, info};
pub use leasehold_core::tls::Tls;
