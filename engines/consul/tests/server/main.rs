//! The engine on one real server: what stands in it, who else locks there, and what happens when it does not do well.
//!
//! Every test has a server of its own. Nothing sleeps here for something to happen, and nothing is timed: what must
//! happen is awaited, within [`support::BOUND`].

mod access;
mod breaks;
mod cluster;
mod counts;
mod delay;
mod environment;
mod examine;
mod failover;
mod faults;
mod filtered;
mod foreign;
mod jobs;
mod limits;
mod names;
mod queue;
mod refusals;
mod restore;
mod setting;
mod support;
mod tries;
