//! Elections on simulated time: real campaigns and followers over the simulated network.
//!
//! [`stage`] runs the processes and checks every term. [`faults`] tests safety and liveness in random worlds, and [`timing`]
//! tests how soon each change happens on a healthy network.

mod faults;
mod stage;
mod timing;
