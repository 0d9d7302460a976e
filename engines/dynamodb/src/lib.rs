#![doc = include_str!("docs.md")]

mod addresses;
mod arn;
mod aws;
mod config;
mod connection;
mod credentials;
mod endpoint;
mod engine;
mod error;
mod examine;
mod schema;
mod setting;
mod size;
mod store;
mod tls;
mod transport;
mod wire;

pub use config::{Config, Layout};
pub use engine::{DynamoDb, info};
pub use schema::{create, schema};
