//! The JSON bodies that this engine and the service exchange. The service uses the same types.
//!
//! Requests refuse unknown fields, so that a typo is an error. Responses ignore them, so that an older client works with a newer
//! service. The doc comments are the descriptions in the service's `openapi.json`.

mod batch;
mod info;
mod jobs;
mod locks;

mod problem;

use std::time::Duration;

pub use batch::*;
pub use info::*;
pub use jobs::*;
pub use locks::*;
pub use problem::*;

/// The port of a service whose address does not specify one.
pub const PORT_DEFAULT: u16 = 7421;

/// The longest wait of one request. It is below the usual timeouts of proxies.
pub const WAIT_MAX: Duration = Duration::from_secs(25);

/// The maximum number of claims in one batch.
pub const BATCH_MAX: usize = 64;

/// The maximum number of locks in one page of a listing.
pub const PAGE_MAX: usize = 1000;

/// A duration in whole milliseconds, rounded down.
pub fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
