//! The service over HTTP, in this process, on real engines.

mod access;
mod acquire;
mod browser;
mod client;
mod listing;
mod monitoring;
mod remote;
mod replicas;
mod waiting;
mod world;
