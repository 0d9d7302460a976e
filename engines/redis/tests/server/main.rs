//! Tests against real servers: what the engine stores, how it coexists with other clients, and how it handles failures.
//!
//! Every test starts its own server. Tests do not sleep for a fixed time. They wait for the expected event, for at most
//! [`support::BOUND`].

mod abandoned;
mod access;
mod breaks;
mod cluster;
mod eviction;
mod examine;
mod failover;
mod faults;
mod foreign;
mod hosted;
mod jobs;
mod limits;
mod line;
mod login;
mod names;
mod plain;
mod queue;
mod refusals;
mod replicas;
mod resharding;
mod restart;
mod script_errors;
mod sentinel;
mod setting;
mod setup;
mod support;
mod tokens;
mod tries;
