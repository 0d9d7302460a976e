//! Simulations with fixed seeds.

mod moves;
mod mutations;
mod seeds;
mod walks;
