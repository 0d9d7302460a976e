//! The engine for a `leasehold serve` service.

pub mod wire;
