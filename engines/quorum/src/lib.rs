#![doc = include_str!("docs.md")]

mod config;
mod doctor;
mod engine;
mod listing;
mod queue;
pub mod rules;
mod state;
mod voting;

pub use config::{Config, NODES_MAX, Order};
pub use engine::Quorum;
pub use engine::info::info;
pub use queue::cleanup::Tail;

#[cfg(test)]
mod tests;
