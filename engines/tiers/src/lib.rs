#![doc = include_str!("docs.md")]

mod agreement;
mod batch;
mod config;
mod doubt;
mod engine;
mod file;
mod home;
mod host;
mod identity;
mod index;
mod info;
mod inspect;
mod jobs;
mod moving;
mod stored;
mod table;
mod tier;

pub use config::{Config, EngineUrl, Location, Move, Phase, Placement, RouteConfig};
pub use engine::open;
pub use file::*;
pub use host::Connector;
pub use moving::operator::{EngineState, RouteMove};
pub use moving::view::MoveStage;

/// The primary of the [companion](leasehold_core::Name::companion) names that the router locks for itself.
const OWN_NAME: &str = "leasehold";

#[cfg(test)]
mod tests;
