//! The engine on real servers.

mod access;
mod connections;
mod crash;
mod examine;
mod getlock;
mod jobs;
mod limits;
mod plain;
mod proxy;
mod queue;
mod refusals;
mod replication;
mod requests;
mod setting;
mod settings;
mod tls;
mod versions;
mod world;
