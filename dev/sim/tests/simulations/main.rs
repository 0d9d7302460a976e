//! Simulations with fixed seeds.

mod disagreement;
mod handoff;
mod moves;
mod mutations;
mod outage;
mod reservations;
mod seeds;
mod slow_store;
mod walks;
