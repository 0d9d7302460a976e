//! The engine on a real file, within one process.

mod closing;
#[path = "../common/mod.rs"]
mod common;
mod examine;
mod expired;
mod jobs;
mod pause;
mod recovery;
mod reservations;
mod service;
mod setting;
mod space;
mod tries;
