//! The table engine's requests and replies, as plain data.
//!
//! - [`request`] builds and sends the statements that join, renew, leave and poll.
//! - [`reply`] decodes the rows that a join, a renewal or a leave returns.
//! - [`listing`] builds the statement of `inspect`.

pub(crate) mod listing;
pub(crate) mod reply;
pub(crate) mod request;
