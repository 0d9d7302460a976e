#![doc = include_str!("docs.md")]

mod config;
mod connection;
mod doctor;
mod engine;
mod error;
mod listing;
mod queue;
mod records;
mod service;
mod sync;
pub mod wire;

pub use config::Config;
pub use engine::Remote;
pub use service::info::info;
