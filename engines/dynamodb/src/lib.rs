#![doc = include_str!("docs.md")]

mod aws;
mod config;
mod connection;
mod doctor;
mod engine;
mod error;
mod item;
mod jobs;
mod setting;
mod setup;
mod size;
mod store;
mod wire;

pub use config::{Config, Layout};
pub use engine::{DynamoDb, info};
pub use setup::{create, schema};
