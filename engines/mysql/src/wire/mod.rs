//! Writes requests as SQL, sends them on a given connection, and parses the replies. It neither pools nor retries.
//!
//! - [`fast_path`] has the single statements that acquire and release uncontended locks.
//! - [`procedures`] calls the stored procedures, and wraps statements in transactions.
//! - [`survey`] reads the state of many claims at once.
//! - [`item`] is the request for one claim.

pub(crate) mod fast_path;
pub(crate) mod item;
pub(crate) mod procedures;
pub(crate) mod survey;
