//! What differs between Unix and Windows. It serves leasehold's own crates, and may change in any release.

mod descriptors;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

pub use descriptors::*;
#[cfg(unix)]
pub use unix::*;
#[cfg(windows)]
pub use windows::*;
