//! Opens and checks the database, and detects changes around it: replaced files, dead processes and restarts.
//!
//! - `store` is one connection. It begins write transactions and reserves tokens.
//! - `maintenance` checkpoints the write-ahead log in the background.
//! - `space` keeps that log from filling the disk.
//! - `sweep` is the part of maintenance that deletes expired claims.
//! - `boot` recovers from a restart of the machine, and refuses clients that read different clocks.
//! - `service` keeps the lock service from starting again with a lost database.
//! - `pause` holds grants back after the lock service has started with a lost database all the same.
//! - `peers` detects that another process has died.
//! - `clock` identifies this process's boot-time clock.
//! - `context` is what all connections of an engine share.
//! - `paths` resolves and checks the database's path, and creates the files beside it.

pub(crate) mod boot;
mod clock;
pub(crate) mod context;
pub(crate) mod maintenance;
pub(crate) mod paths;
pub(crate) mod pause;
pub(crate) mod peers;
pub(crate) mod service;
mod space;
pub(crate) mod store;
pub(crate) mod sweep;
