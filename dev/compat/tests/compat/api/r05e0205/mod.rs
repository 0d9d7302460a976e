//! What 05e0205 added to the public API of 7a9a257.

use super::{AutoTraits, any};

mod bench;
mod core;
mod engines;
mod facade;
mod fence;
mod metrics;
mod remote;
mod server;
mod sim;
mod tiers;
mod tracing;
