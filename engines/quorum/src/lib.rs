#![doc = include_str!("docs.md")]

// The modules, from the top down. Each row imports only from the rows below it.
//
// - `engine`: the public type, which forwards each request.
// - `doctor`, `listing`: examining the nodes; listing holders and waiters.
// - `queue`: acquiring, renewing and ending claims, and the background cleanup.
// - `voting`: collecting the nodes' replies, and counting their votes.
// - `state`: the nodes, this process's claims, and the work that waits for the cleanup task.
// - `config`: the settings, and the validation of the nodes.
// - `rules`: the safety rules, which the simulator can break on purpose.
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
