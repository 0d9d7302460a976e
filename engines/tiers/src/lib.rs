#![doc = include_str!("docs.md")]

// Each row imports only from the rows below it.
//
// - `engine`, `operator`: the public interfaces: `Engine` and `Router`, and `RouteMove`
// - `listing`, `records`: listing locks; job records
// - `queue`: joining and renewing, after the checks of the route
// - `agreement`: detecting clients whose routes disagree
// - `routing`: from a lock name to its engines
// - `moving`: moving a route to other engines
// - `connection`: one configured engine, with its cached move record
// - `schema`, `file`: the stored formats; reading `leasehold.toml`
// - `config`, `support`: the configuration; helpers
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

/// The lock name under which the router takes its own locks. Each of them is a [companion](leasehold_core::Name::companion) of
/// this name, such as `leasehold#leasehold-routes`.
const OWN_NAME: &str = "leasehold";

#[cfg(test)]
mod tests;
