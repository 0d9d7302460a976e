//! The engine on real servers.

mod access;
mod addresses;
mod advisory;
mod connecting;
mod connections;
mod contention;
mod crash;
mod examine;
mod failover;
mod fleet;
mod guarantees;
mod jobs;
mod plain;
mod pooler;
mod queue;
mod refusals;
mod requests;
mod schemas;
mod setting;
mod settings;
mod switch;
mod tables;
mod tries;
mod versions;
mod world;
