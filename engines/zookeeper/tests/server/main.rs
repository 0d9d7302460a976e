//! The engine on real servers.

mod common;
mod crowds;
#[cfg(feature = "tls")]
mod encrypted;
mod ensemble;
mod examine;
mod faults;
mod foreign;
mod jobs;
mod layout;
mod limits;
mod refusals;
mod rights;
mod setting;
mod support;
mod tries;
