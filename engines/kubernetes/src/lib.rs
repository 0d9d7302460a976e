#![doc = include_str!("docs.md")]

mod config;
mod connection;
mod credentials;
mod doctor;
mod engine;
mod error;
mod limiter;
mod prune;
mod record;
mod store;
mod system;
mod watch;
mod wire;

pub use config::Config;
pub use engine::{info, open};
pub use prune::{Pruner, Unused};
