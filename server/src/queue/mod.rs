//! Joining, renewing and leaving on behalf of callers.

pub(crate) mod forward;
pub(crate) mod key;
pub(crate) mod repeat;
pub(crate) mod terms;
pub(crate) mod wait;
