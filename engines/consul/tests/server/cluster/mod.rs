//! The engine on three real servers: the leader is killed and paused, and a client is cut off, while locks are held and
//! waited for.
//!
//! Every test has its own cluster, which elects a new leader within a second or two.

mod examine;
mod leaders;
