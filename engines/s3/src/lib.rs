#![doc = include_str!("docs.md")]

mod checks;
mod config;
mod connection;
mod doctor;
mod engine;
mod error;
mod store;

pub use config::{Addressing, Config};
pub use engine::{S3, info};
