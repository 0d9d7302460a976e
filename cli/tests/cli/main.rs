//! The command `leasehold` as users run it: the real binary, real processes, an engine in a temporary
//! directory.
//!
//! Nothing sleeps here, and nothing is timed: processes say through FIFOs what they have reached, and the
//! tests wait for that, within [`support::BOUND`].
//!
//! These tests need Linux, for `/proc` and the options of GNU's tools. `portable.rs` also runs on macOS.

#![cfg(target_os = "linux")]

mod advise;
mod bench;
mod config;
mod consul;
mod dead_connections;
mod default_engine;
mod docs;
mod doctor;
mod documented;
mod dynamodb;
mod elect;
mod ending;
mod engine_source;
mod everywhere;
mod help;
mod incidents;
mod jobs;
mod kubernetes;
mod leftovers;
mod limits;
mod lock_spaces;
mod looking;
mod metrics;
mod migrations;
mod moving;
mod nested;
mod pools;
mod quiet;
mod recovery;
mod redis;
mod refusals;
mod reservations;
mod round_trips;
mod running;
mod s3;
mod schema;
#[cfg(feature = "server")]
mod service;
mod signals;
mod simulate;
mod slow_dns;
mod support;
mod thread_limit;
mod tls;
mod top;
mod upgrade;
mod verbose;
mod waiters;
