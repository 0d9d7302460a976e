#![doc = include_str!("docs.md")]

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
