//! The engine on three real members: the leader is killed, paused and cut off while locks are held and waited for.
//!
//! Every test has its own cluster, which elects a new leader after a second.

mod examine;
mod leaders;
