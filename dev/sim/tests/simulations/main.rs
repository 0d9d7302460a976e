//! Simulations with fixed seeds.

mod disagreement;
mod moves;
mod mutations;
mod outage;
mod seeds;
mod slow_store;
mod walks;
