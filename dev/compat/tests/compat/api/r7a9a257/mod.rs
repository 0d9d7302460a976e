//! The public API of 7a9a257.

use super::{AutoTraits, any};

mod bench;
mod chaos;
mod consul;
mod core;
mod dynamodb;
mod etcd;
mod facade;
mod fence;
mod mysql;
mod postgres;
mod quorum;
mod redis;
mod sim;
mod sqlite;
mod zookeeper;
