//! The routing engine.

mod config;
mod engine;
mod file;

pub use config::{Config, EngineUrl, Location, Move, Phase, Placement, RouteConfig};
pub use engine::{Connector, open};
#[allow(unused_imports, unreachable_pub)]
pub use file::*;
