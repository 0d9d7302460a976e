//! The engine on a mock of S3, and on MinIO, moto and rclone. Every URL has its own key and endpoint, so nothing reaches AWS.

mod bad_input;
mod mock;
mod responses;
mod stores;

use std::time::Duration;

use leasehold_core::Claim;
use leasehold_testkit::requests;

leasehold_testkit::engine_helpers!(leasehold_s3::S3, leasehold_s3::Config);

/// A claim to a mutex, with a TTL that no test outlives.
fn claim(name: &str, id: u128) -> Claim {
    Claim { ttl: Duration::from_secs(3600), ..requests::claim(name, id) }
}
