#![doc = include_str!("docs.md")]

mod addresses;
mod batch;
mod budget;
mod checks;
mod config;
mod connect;
mod engine;
mod enter;
mod error;
mod examine;
mod exit;
mod jobs;
mod keys;
mod leader;
mod lock_space;
mod locks;
mod login;
mod node;
mod queue;
mod record;
mod session;
mod setting;
mod spawner;
mod store;
#[cfg(feature = "tls")]
mod tls;
mod watch;

pub use config::{Acl, Address, Config, Tls};
pub use engine::{ZooKeeper, info, open};
pub use store::Tree;
