//! The engine on one real server: what stands in it, who else locks there, and what happens when it does not do well.
//!
//! Every test has a server of its own. Nothing sleeps here for something to happen, and nothing is timed: what must
//! happen is awaited, within [`support::BOUND`].

mod access;
mod breaks;
mod cluster;
mod examine;
mod faults;
mod foreign;
mod jobs;
mod limits;
mod line;
mod login;
mod names;
mod plain;
mod queue;
mod refusals;
mod script_errors;
mod sentinel;
mod setting;
mod setup;
mod support;
mod tokens;
mod tries;
