//! Simulations with fixed seeds.

mod disagreement;
mod moves;
mod mutations;
mod seeds;
mod walks;
