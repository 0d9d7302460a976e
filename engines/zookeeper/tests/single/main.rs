//! The engine on one real server.

#[path = "../common/mod.rs"]
mod common;
mod crowds;
#[cfg(feature = "tls")]
mod encrypted;
mod examine;
mod faults;
mod foreign;
mod layout;
mod limits;
mod refusals;
mod rights;
mod setting;
mod world;
