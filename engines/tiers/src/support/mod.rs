//! Helpers that know nothing about routes or moves.
//!
//! - `host`: what the caller provides (engines by URL, a clock, background tasks), and synchronization built on that.
//! - `batch`: splits a batch of requests by destination.
//! - `info`: combines the features and guarantees of several engines.

pub(crate) mod batch;
pub(crate) mod host;
pub(crate) mod info;
