//! What 2d243c0d added to the public API of 05e0205.

use super::{AutoTraits, any};

mod aws;
mod bench;
mod core;
mod engines;
mod facade;
mod fence;
mod kubernetes;
mod metrics;
mod remote;
mod s3;
mod server;
mod sim;
mod tiers;
