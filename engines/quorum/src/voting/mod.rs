//! Sends a request to several nodes, and decides what their replies mean.
//!
//! - `round`: collects the replies, with a timeout.
//! - `tally`: decides from the replies whether a claim is held.
//! - `waker`: wakes a round's task only when enough replies are ready.

pub(crate) mod round;
pub(crate) mod tally;
mod waker;
