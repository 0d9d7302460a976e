//! Joining, renewing and leaving on behalf of callers.

mod forward;
pub(crate) mod key;
pub(crate) mod repeat;
mod sweep;
pub(crate) mod terms;
pub(crate) mod wait;
