//! Signed requests to one AWS service, for leasehold's engines. Applications do not need this crate.
//!
//! This crate is internal to leasehold, so its Rust interface may change in any release.
//!
//! An engine describes its [`Service`], fills in the [`Settings`] from its URL, and creates a [`Client`]. The client finds the
//! [`Endpoint`] and the credentials as AWS's own tools do. It signs each request, fails over between the endpoint's addresses,
//! and retries until the timeout. The engine builds the requests, and decides what a response means.

mod addresses;
mod client;
mod credentials;
mod endpoint;
mod environment;
mod error;
mod files;
mod options;
mod profile;
mod settings;
mod tls;
mod transport;

pub use client::Client;
pub use endpoint::Endpoint;
pub use environment::variable;
pub use error::{Fault, excerpt, refuse};
pub use options::{Options, access_key};
pub use settings::{CA_BUNDLE, Service, Settings};
