//! Reads a `leasehold.toml`.
