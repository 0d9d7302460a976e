#![doc = include_str!("docs.md")]

mod acquire;
mod attempt;
mod claims;
mod cleanup;
mod config;
mod engine;
mod examine;
mod info;
mod inspect;
mod join;
mod leave;
mod node;
mod notify;
mod renew;
mod round;
pub mod rules;
mod sequential;
mod shared;
mod tally;
mod try_claim;
mod waker;

pub use cleanup::Tail;
pub use config::{Config, NODES_MAX, Order};
pub use engine::Quorum;
pub use info::info;

#[cfg(test)]
mod tests;
