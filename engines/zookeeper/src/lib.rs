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

pub use config::{Acl, Address, Config, Tls};
pub use engine::{ZooKeeper, info, open};
pub use store::Tree;
