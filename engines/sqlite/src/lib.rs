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
mod system;

pub use config::Config;
pub use engine::{Sqlite, info, service_info};
