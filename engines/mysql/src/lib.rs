#![doc = include_str!("docs.md")]

mod config;
mod connection;
mod doctor;
mod engine;
mod error;
pub mod getlock;
mod listing;
mod queue;
mod records;
mod schema;
mod system;
mod wire;

pub use config::Config;
pub use engine::{MySql, info};
pub use leasehold_core::tls::{Mode as SslMode, Tls};
pub use schema::install::SCHEMA;
