#![doc = include_str!("docs.md")]

mod agreement;
mod config;
mod connection;
mod engine;
mod file;
mod listing;
mod moving;
mod operator;
mod queue;
mod records;
mod routing;
mod schema;
mod support;

pub use config::{Config, EngineUrl, Location, Move, Phase, Placement, RouteConfig};
pub use engine::open;
pub use file::*;
pub use moving::view::MoveStage;
pub use operator::{EngineState, RouteMove};
pub use support::host::Connector;

/// The primary of the [companion](leasehold_core::Name::companion) names that the router locks for itself.
const OWN_NAME: &str = "leasehold";

#[cfg(test)]
mod tests;
