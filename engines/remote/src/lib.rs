#![doc = include_str!("docs.md")]

mod batch;
mod claims;
mod config;
mod connection;
mod delivery;
mod engine;
mod error;
mod examine;
mod exit;
mod homes;
mod inspect;
mod jobs;
mod replica;
mod routes;
mod service;
mod verbs;
mod watch;
pub mod wire;

pub use config::Config;
pub use engine::{Remote, info};
